/* SPDX-License-Identifier: Apache-2.0
 * AES-SIV (RFC 5297) and its subkeys through libcrypto, for the ring and for siv.py.
 *
 * A context of this cipher serves one message only, and setting its key takes longer than sealing a heartbeat. So one context
 * keeps the key, and each message gets a copy. Copying only reads the original, which openssl-threads(7) lets threads do at
 * once. libcrypto cleanses a context when it is freed. */
#include "pmm_pulse_internal.h"

#include <limits.h>
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <stdio.h>

#if OPENSSL_VERSION_NUMBER < 0x30000000L /* no such cipher: all else is built, and a node with a key says what it needs */
#define EVP_CIPHER_fetch(library, name, properties) ((void)(name), NULL)
#define EVP_CIPHER_free(cipher) ((void)(cipher))
#endif

enum {
	HASH = 32,    /* SHA-256 */
	SECRET = 32,  /* a key of the cluster */
	KEY_SIZE = 64 /* one half authenticates, and the other encrypts */
};

struct pmm_siv {
	EVP_CIPHER_CTX *keyed;
};

struct pmm_siv *pmm_siv_new(const uint8_t *key, size_t size)
{
	struct pmm_siv *siv;
	EVP_CIPHER *cipher;

	if (size != KEY_SIZE && size != KEY_SIZE / 2)
		return NULL;
	siv = malloc(sizeof(*siv));
	if (!siv)
		return NULL;
	cipher = EVP_CIPHER_fetch(NULL, size == KEY_SIZE ? "AES-256-SIV" : "AES-128-SIV", NULL);
	siv->keyed = EVP_CIPHER_CTX_new();
	if (!cipher || !siv->keyed || !EVP_CipherInit_ex(siv->keyed, cipher, NULL, key, NULL, 1)) {
		pmm_siv_free(siv);
		siv = NULL;
	}
	EVP_CIPHER_free(cipher); /* the context has a reference of its own */
	return siv;
}

struct pmm_siv *pmm_siv_derive(const uint8_t *secret, const uint8_t *salt, size_t salt_size, const uint8_t *info,
			       size_t info_size)
{
	static const uint8_t no_salt[HASH];                                     /* zeros (RFC 5869 section 2.2) */
	uint8_t extracted[HASH], key[KEY_SIZE], input[HASH + PMM_INFO_MAX + 1]; /* the last block, the info, a number */
	size_t end = HASH + info_size, at;
	struct pmm_siv *siv;
	bool done;

	if (info_size > PMM_INFO_MAX || salt_size > INT_MAX)
		return NULL;
	done = HMAC(EVP_sha256(), salt_size ? salt : no_salt, salt_size ? (int)salt_size : HASH, secret, SECRET, extracted,
		    NULL);
	memcpy(input + HASH, info, info_size);
	for (at = 0; done && at < KEY_SIZE; at += HASH) {
		size_t start = at ? 0 : HASH; /* the first block has none before it */

		input[end] = (uint8_t)(1 + at / HASH);
		done = HMAC(EVP_sha256(), extracted, HASH, input + start, end + 1 - start, key + at, NULL);
		if (done)
			memcpy(input, key + at, HASH);
	}
	siv = done ? pmm_siv_new(key, KEY_SIZE) : NULL;
	OPENSSL_cleanse(extracted, sizeof(extracted));
	OPENSSL_cleanse(input, sizeof(input));
	OPENSSL_cleanse(key, sizeof(key));
	return siv;
}

void pmm_siv_free(struct pmm_siv *siv)
{
	if (!siv)
		return;
	EVP_CIPHER_CTX_free(siv->keyed);
	free(siv);
}

/* Begin a message in `copy`. Each update without an output is one string of associated data (EVP_EncryptInit(3), "SIV Mode").
 */
static bool begin(EVP_CIPHER_CTX *copy, const struct pmm_siv *siv, int encrypt, const uint8_t *sign, size_t sign_size)
{
	int written;

	if (!copy || !EVP_CIPHER_CTX_copy(copy, siv->keyed))
		return false;
	if (!encrypt && !EVP_CipherInit_ex(copy, NULL, NULL, NULL, NULL, 0)) /* the original is set up to encrypt */
		return false;
	return !sign_size || EVP_CipherUpdate(copy, NULL, &written, sign, (int)sign_size);
}

static int encrypt_text(const struct pmm_siv *siv, const uint8_t *sign, size_t sign_size, const uint8_t *plain, size_t size,
			uint8_t *out, uint8_t *tag)
{
	EVP_CIPHER_CTX *copy = EVP_CIPHER_CTX_new();
	int written;
	bool done = begin(copy, siv, 1, sign, sign_size) && EVP_CipherUpdate(copy, out, &written, plain, (int)size) &&
		    EVP_CipherFinal_ex(copy, out + size, &written) &&
		    EVP_CIPHER_CTX_ctrl(copy, EVP_CTRL_AEAD_GET_TAG, PMM_TAG_SIZE, tag) > 0;

	EVP_CIPHER_CTX_free(copy);
	return done ? 0 : PMM_FAILED;
}

static int decrypt_text(const struct pmm_siv *siv, const uint8_t *sign, size_t sign_size, const uint8_t *sealed, size_t size,
			uint8_t *out)
{
	EVP_CIPHER_CTX *copy = EVP_CIPHER_CTX_new();
	int written, result = 0;

	if (!begin(copy, siv, 0, sign, sign_size) ||
	    EVP_CIPHER_CTX_ctrl(copy, EVP_CTRL_AEAD_SET_TAG, PMM_TAG_SIZE, (void *)sealed) <= 0) {
		result = PMM_FAILED;
	} else if (!EVP_CipherUpdate(copy, out, &written, sealed + PMM_TAG_SIZE, (int)size) || /* this checks the tag */
		   EVP_CipherFinal_ex(copy, out + size, &written) <= 0) {
		ERR_clear_error(); /* a provider may report the wrong tag, which must not pass for the cause of a later failure
				    */
		result = PMM_FORGED;
	}
	EVP_CIPHER_CTX_free(copy);
	return result;
}

/* OpenSSL 3.0 seals no empty text. This tag is over one string and all others are over two, so they cannot be confused. */
static int tag_of_empty(const struct pmm_siv *siv, const uint8_t *sign, size_t sign_size, uint8_t *tag)
{
	uint8_t unused[PMM_SIGNED_MAX];

	return encrypt_text(siv, NULL, 0, sign, sign_size, unused, tag);
}

static bool fits(size_t sign_size, size_t size)
{
	return sign_size && sign_size <= PMM_SIGNED_MAX && size <= INT_MAX;
}

int pmm_siv_seal(const struct pmm_siv *siv, const uint8_t *sign, size_t sign_size, const uint8_t *plain, size_t size,
		 uint8_t *out)
{
	if (!fits(sign_size, size))
		return PMM_FAILED;
	if (!size)
		return tag_of_empty(siv, sign, sign_size, out);
	return encrypt_text(siv, sign, sign_size, plain, size, out + PMM_TAG_SIZE, out);
}

int pmm_siv_open(const struct pmm_siv *siv, const uint8_t *sign, size_t sign_size, const uint8_t *sealed, size_t size,
		 uint8_t *out)
{
	uint8_t tag[PMM_TAG_SIZE];

	if (!fits(sign_size, size))
		return PMM_FAILED;
	if (size)
		return decrypt_text(siv, sign, sign_size, sealed, size, out);
	if (tag_of_empty(siv, sign, sign_size, tag))
		return PMM_FAILED;
	return CRYPTO_memcmp(tag, sealed, PMM_TAG_SIZE) ? PMM_FORGED : 0;
}

/* The error queue belongs to the thread, and SSL_get_error(3) needs it empty. So it is cleared for the sake of the program's
 * TLS connections. */
void pmm_siv_failure(char *out, size_t room)
{
	unsigned long error = ERR_peek_error();

	if (error)
		ERR_error_string_n(error, out, room);
	else
		snprintf(out, room, "it gives no reason");
	ERR_clear_error();
}
