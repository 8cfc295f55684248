/* SPDX-License-Identifier: Apache-2.0
 * AES-256-SIV (RFC 5297) through libcrypto: a port of siv.py. After a failure, its cause is in the thread's error queue.
 *
 * A context of this cipher serves one message only, and setting its key takes longer than sealing a heartbeat. So one context
 * keeps the key, and each message gets a copy. libcrypto cleanses a context when it is overwritten or freed. */
#include "pmm_pulse_internal.h"

#include <openssl/err.h>
#include <openssl/evp.h>

#if OPENSSL_VERSION_NUMBER < 0x30000000L /* no such cipher: all else is built, and a node with a key says what it needs */
#define EVP_CIPHER_fetch(library, name, properties) NULL
#define EVP_CIPHER_free(cipher) ((void)(cipher))
#endif

struct pmm_siv {
	EVP_CIPHER_CTX *keyed, *copy;
};

struct pmm_siv *pmm_siv_new(const uint8_t *key)
{
	struct pmm_siv *siv = calloc(1, sizeof(*siv));
	EVP_CIPHER *cipher;

	if (!siv)
		return NULL;
	cipher = EVP_CIPHER_fetch(NULL, "AES-256-SIV", NULL);
	siv->keyed = EVP_CIPHER_CTX_new();
	siv->copy = EVP_CIPHER_CTX_new();
	if (!cipher || !siv->keyed || !siv->copy || !EVP_CipherInit_ex(siv->keyed, cipher, NULL, key, NULL, 1)) {
		pmm_siv_free(siv);
		siv = NULL;
	}
	EVP_CIPHER_free(cipher); /* the context has a reference of its own */
	return siv;
}

void pmm_siv_free(struct pmm_siv *siv)
{
	if (!siv)
		return;
	EVP_CIPHER_CTX_free(siv->keyed);
	EVP_CIPHER_CTX_free(siv->copy);
	free(siv);
}

/* Begin a message. Each update without an output is one string of associated data (EVP_EncryptInit(3), "SIV Mode"). */
static bool begin(struct pmm_siv *siv, int encrypt, const uint8_t *sign, size_t sign_size)
{
	int written;

	if (!EVP_CIPHER_CTX_copy(siv->copy, siv->keyed) || !EVP_CipherInit_ex(siv->copy, NULL, NULL, NULL, NULL, encrypt))
		return false;
	return !sign_size || EVP_CipherUpdate(siv->copy, NULL, &written, sign, (int)sign_size);
}

static bool encrypt_text(struct pmm_siv *siv, const uint8_t *plain, size_t size, uint8_t *out, uint8_t *tag)
{
	int written;

	return EVP_CipherUpdate(siv->copy, out, &written, plain, (int)size) &&
	       EVP_CipherFinal_ex(siv->copy, out + size, &written) &&
	       EVP_CIPHER_CTX_ctrl(siv->copy, EVP_CTRL_AEAD_GET_TAG, PMM_TAG_SIZE, tag) > 0;
}

/* OpenSSL 3.0 seals no empty text. This tag is over one string and all others are over two, so they cannot be confused. */
static bool tag_of_empty(struct pmm_siv *siv, const uint8_t *sign, size_t sign_size, uint8_t *tag)
{
	uint8_t unused[PMM_SIGNED_MAX];

	return begin(siv, 1, NULL, 0) && encrypt_text(siv, sign, sign_size, unused, tag);
}

bool pmm_siv_seal(struct pmm_siv *siv, const uint8_t *sign, size_t sign_size, const uint8_t *plain, size_t size, uint8_t *out)
{
	if (!size)
		return tag_of_empty(siv, sign, sign_size, out);
	return begin(siv, 1, sign, sign_size) && encrypt_text(siv, plain, size, out + PMM_TAG_SIZE, out);
}

int pmm_siv_open(struct pmm_siv *siv, const uint8_t *sign, size_t sign_size, const uint8_t *sealed, size_t size, uint8_t *out)
{
	uint8_t tag[PMM_TAG_SIZE];
	int written;

	if (!size) {
		if (!tag_of_empty(siv, sign, sign_size, tag))
			return PMM_FAILED;
		return CRYPTO_memcmp(tag, sealed, PMM_TAG_SIZE) ? PMM_FORGED : 0;
	}
	memcpy(tag, sealed, PMM_TAG_SIZE);
	if (!begin(siv, 0, sign, sign_size) || EVP_CIPHER_CTX_ctrl(siv->copy, EVP_CTRL_AEAD_SET_TAG, PMM_TAG_SIZE, tag) <= 0)
		return PMM_FAILED;
	/* Unlike AES-GCM, this cipher checks the tag in the update. */
	if (EVP_CipherUpdate(siv->copy, out, &written, sealed + PMM_TAG_SIZE, (int)size) &&
	    EVP_CipherFinal_ex(siv->copy, out + size, &written) > 0)
		return 0;
	ERR_clear_error(); /* a provider may report the wrong tag, which must not pass for the cause of a later failure */
	return PMM_FORGED;
}
