/* SPDX-License-Identifier: Apache-2.0
 * Sealing and opening datagrams: a port of sealing.py, with the same cipher and library (libcrypto). The layouts are in
 * docs/internals/wire.md.
 *
 * The cipher is AES-SIV. The ring also opens AES-GCM, and seals with it on request, for nodes of 0.10.0. Its keys are derived
 * for each process from the boot id, so the counter alone makes a nonce unique (NIST SP 800-38D section 8.2.1). That counter is
 * here and nowhere else. */
#include "pmm_pulse_internal.h"

#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <stdio.h>

enum {
	SEALED_SIV = 0xa5, /* first byte of a datagram */
	SEALED_GCM = 0xa1, /* for 0.10.0 */
	PLAIN = 0xb1,
	SEALED_HEADER = 25, /* form, key, boot, counter */
	PLAIN_HEADER = 29,  /* form, cluster, boot, counter */
	TAG = PMM_TAG_SIZE,
	HASH = 32, /* SHA-256 */
	KEYS_MAX = 16,
	CLUSTER_MAX = 64,
	CIPHERS_MAX = 64, /* LRU cache of AES-GCM's subkeys */
	SENT_MAX = 1024   /* our last datagrams, as many as a replay window spans */
};

static const uint64_t COUNTER_MAX = 1ull << 48;
static const char SIV_LABEL[] = "pyminuteman siv datagram"; /* each with its zero */
static const char GCM_LABEL[] = "pyminuteman datagram";
static const uint8_t SIV_MARK[] = { 0xa5, 's', 'i', 'v' }; /* as sealing.py has it, for 0.10.0 */

_Static_assert(SEALED_HEADER + CLUSTER_MAX <= PMM_SIGNED_MAX, "the associated data must fit");

/* A subkey of AES-GCM, for 0.10.0. */
struct cipher {
	EVP_CIPHER_CTX *context;
	uint8_t key[PMM_KEY_ID_SIZE];
	uint8_t boot[PMM_BOOT_SIZE];
	uint64_t used;
};

struct sent {
	uint64_t counter; /* 0 while the place is unused */
	uint8_t tail[PMM_TAIL_SIZE];
};

struct pmm_ring {
	pthread_mutex_t lock;
	bool sealed;
	uint8_t boot[PMM_BOOT_SIZE];
	uint8_t cluster[CLUSTER_MAX];
	size_t cluster_size;
	uint64_t next;
	struct sent sent[SENT_MAX]; /* by counter modulo SENT_MAX */
	struct pmm_key keys[KEYS_MAX];
	uint32_t key_count;
	struct pmm_siv *sivs[KEYS_MAX]; /* of each key, made at its first use */
	bool uses_gcm;
	struct cipher own;
	struct cipher ciphers[CIPHERS_MAX];
	uint64_t uses;
	struct pmm_windows *windows;
	uint64_t counters[PMM_FORGOTTEN + 1];
	char failure[256]; /* the size that ERR_error_string(3) asks for */
};

int pmm_ring_new(struct pmm_ring **out, int sealed, const uint8_t *boot, uint64_t next, uint32_t senders_max,
		 const uint8_t *cluster, size_t size)
{
	struct pmm_ring *ring;

	if (size > CLUSTER_MAX || (!sealed && size != 8))
		return -EINVAL;
	ring = calloc(1, sizeof(*ring));
	if (!ring)
		return -ENOMEM;
	ring->windows = pmm_windows_new(senders_max);
	if (!ring->windows) {
		free(ring);
		return -ENOMEM;
	}
	pmm_lock_init(&ring->lock);
	ring->sealed = sealed;
	memcpy(ring->boot, boot, PMM_BOOT_SIZE);
	memcpy(ring->cluster, cluster, size);
	ring->cluster_size = size;
	ring->next = next;
	*out = ring;
	return 0;
}

static void forget_ciphers(struct pmm_ring *ring)
{
	int i;

	EVP_CIPHER_CTX_free(ring->own.context);
	for (i = 0; i < CIPHERS_MAX; i++)
		EVP_CIPHER_CTX_free(ring->ciphers[i].context);
	memset(&ring->own, 0, sizeof(ring->own));
	memset(ring->ciphers, 0, sizeof(ring->ciphers));
}

static void forget_keys(struct pmm_ring *ring)
{
	int i;

	for (i = 0; i < KEYS_MAX; i++) {
		pmm_siv_free(ring->sivs[i]);
		ring->sivs[i] = NULL;
	}
	forget_ciphers(ring);
	OPENSSL_cleanse(ring->keys, sizeof(ring->keys));
}

void pmm_ring_free(struct pmm_ring *ring)
{
	if (!ring)
		return;
	forget_keys(ring);
	pmm_windows_free(ring->windows);
	pthread_mutex_destroy(&ring->lock);
	free(ring);
}

int pmm_ring_keys(struct pmm_ring *ring, const struct pmm_key *keys, uint32_t count)
{
	if (count > KEYS_MAX)
		return -EINVAL;
	pthread_mutex_lock(&ring->lock);
	forget_keys(ring); /* keys change once in months */
	if (count)
		memcpy(ring->keys, keys, count * sizeof(*keys));
	ring->key_count = count;
	pthread_mutex_unlock(&ring->lock);
	return 0;
}

/* Keep the cause of libcrypto's failure, and return `result`. The error queue belongs to the thread, and SSL_get_error(3) needs
 * it empty, so it is cleared for the sake of the program's TLS connections. */
static int fail(struct pmm_ring *ring, int result)
{
	unsigned long error = ERR_peek_error();

	if (error)
		ERR_error_string_n(error, ring->failure, sizeof(ring->failure));
	else
		snprintf(ring->failure, sizeof(ring->failure), "it gives no reason");
	ERR_clear_error();
	return result;
}

/* HKDF-SHA256 (RFC 5869) of whole blocks. Its info is one of the labels above, and the cluster's name. */
static bool hkdf(struct pmm_ring *ring, const struct pmm_key *key, const uint8_t *salt, int salt_size, const char *label,
		 uint8_t *out, size_t size)
{
	uint8_t extracted[HASH], input[HASH + sizeof(SIV_LABEL) + CLUSTER_MAX + 1]; /* the last block, the info, a number */
	size_t label_size = strlen(label) + 1, end = HASH + label_size + ring->cluster_size, at;
	bool done = HMAC(EVP_sha256(), salt, salt_size, key->secret, sizeof(key->secret), extracted, NULL);

	memcpy(input + HASH, label, label_size);
	memcpy(input + HASH + label_size, ring->cluster, ring->cluster_size);
	for (at = 0; done && at < size; at += HASH) {
		size_t start = at ? 0 : HASH; /* the first block has none before it */

		input[end] = (uint8_t)(1 + at / HASH);
		done = HMAC(EVP_sha256(), extracted, HASH, input + start, end + 1 - start, out + at, NULL);
		if (done)
			memcpy(input, out + at, HASH);
	}
	OPENSSL_cleanse(extracted, sizeof(extracted));
	OPENSSL_cleanse(input, sizeof(input));
	return done;
}

/* The cipher of one of the ring's keys; NULL if libcrypto fails. */
static struct pmm_siv *siv_of(struct pmm_ring *ring, const struct pmm_key *key)
{
	static const uint8_t no_salt[HASH]; /* zeros (RFC 5869 section 2.2) */
	struct pmm_siv **siv = &ring->sivs[key - ring->keys];
	uint8_t subkey[PMM_SIV_KEY_SIZE];

	if (*siv)
		return *siv;
	if (hkdf(ring, key, no_salt, HASH, SIV_LABEL, subkey, sizeof(subkey)))
		*siv = pmm_siv_new(subkey);
	OPENSSL_cleanse(subkey, sizeof(subkey));
	return *siv;
}

/* Write the data that is authenticated beside the payload, which is the header and the cluster's name. Returns its size. */
static size_t put_signed(const struct pmm_ring *ring, const uint8_t *header, uint8_t *out)
{
	memcpy(out, header, SEALED_HEADER);
	memcpy(out + SEALED_HEADER, ring->cluster, ring->cluster_size);
	return SEALED_HEADER + ring->cluster_size;
}

/* The subkey of AES-GCM for a process, for 0.10.0. */
static bool derive(struct pmm_ring *ring, const struct pmm_key *key, const uint8_t *boot, struct cipher *cipher)
{
	uint8_t subkey[HASH];
	bool done;

	cipher->context = EVP_CIPHER_CTX_new();
	done = cipher->context && hkdf(ring, key, boot, PMM_BOOT_SIZE, GCM_LABEL, subkey, sizeof(subkey)) &&
	       EVP_CipherInit_ex(cipher->context, EVP_aes_256_gcm(), NULL, subkey, NULL, cipher == &ring->own);
	OPENSSL_cleanse(subkey, sizeof(subkey));
	if (!done) {
		EVP_CIPHER_CTX_free(cipher->context);
		cipher->context = NULL;
		return false;
	}
	memcpy(cipher->key, key->id, PMM_KEY_ID_SIZE);
	memcpy(cipher->boot, boot, PMM_BOOT_SIZE);
	return true;
}

static void put_counter(uint8_t *out, uint64_t counter)
{
	int i;

	for (i = 0; i < 8; i++)
		out[i] = (uint8_t)(counter >> (56 - 8 * i));
}

static uint64_t get_counter(const uint8_t *in)
{
	uint64_t counter = 0;
	int i;

	for (i = 0; i < 8; i++)
		counter = counter << 8 | in[i];
	return counter;
}

/* Give AES-GCM its nonce and its associated data, for 0.10.0. */
static bool prepare(struct pmm_ring *ring, struct cipher *cipher, const uint8_t *header, int encrypt)
{
	uint8_t nonce[12] = { 0 };
	int size;

	memcpy(nonce + 4, header + SEALED_HEADER - 8, 8);
	return EVP_CipherInit_ex(cipher->context, NULL, NULL, NULL, nonce, encrypt) &&
	       EVP_CipherUpdate(cipher->context, NULL, &size, header, SEALED_HEADER) &&
	       EVP_CipherUpdate(cipher->context, NULL, &size, ring->cluster, (int)ring->cluster_size);
}

/* Both ciphers write behind the header that `out` has. */
static bool seal_siv(struct pmm_ring *ring, const uint8_t *plain, size_t size, uint8_t *out)
{
	struct pmm_siv *siv = siv_of(ring, &ring->keys[0]);
	uint8_t sign[PMM_SIGNED_MAX];

	return siv && pmm_siv_seal(siv, sign, put_signed(ring, out, sign), plain, size, out + SEALED_HEADER);
}

/* For 0.10.0. */
static bool seal_gcm(struct pmm_ring *ring, const uint8_t *plain, size_t size, uint8_t *out)
{
	uint8_t *at = out + SEALED_HEADER;
	int written, more;

	if (!ring->own.context && !derive(ring, &ring->keys[0], ring->boot, &ring->own))
		return false;
	return prepare(ring, &ring->own, out, 1) && EVP_CipherUpdate(ring->own.context, at, &written, plain, (int)size) &&
	       EVP_CipherFinal_ex(ring->own.context, at + written, &more) &&
	       EVP_CIPHER_CTX_ctrl(ring->own.context, EVP_CTRL_AEAD_GET_TAG, TAG, at + size) > 0;
}

static uint8_t form(const struct pmm_ring *ring)
{
	if (!ring->sealed)
		return PLAIN;
	return ring->uses_gcm ? SEALED_GCM : SEALED_SIV;
}

static int64_t seal(struct pmm_ring *ring, const uint8_t *plain, size_t size, uint8_t *out, size_t room)
{
	size_t header = ring->sealed ? SEALED_HEADER : PLAIN_HEADER;
	uint8_t *at = out;

	if (size > room || room - size < header + (ring->sealed ? TAG : 0))
		return -EMSGSIZE;
	if (ring->next > COUNTER_MAX)
		return -EOVERFLOW;
	*at++ = form(ring);
	memcpy(at, ring->sealed ? ring->keys[0].id : ring->cluster, ring->sealed ? PMM_KEY_ID_SIZE : 8);
	at += ring->sealed ? PMM_KEY_ID_SIZE : 8;
	memcpy(at, ring->boot, PMM_BOOT_SIZE);
	put_counter(at + PMM_BOOT_SIZE, ring->next++);
	at += PMM_BOOT_SIZE + 8;
	if (!ring->sealed) {
		memcpy(at, plain, size);
		return (int64_t)(header + size);
	}
	if (!ring->key_count)
		return -ENOKEY;
	if (!(ring->uses_gcm ? seal_gcm : seal_siv)(ring, plain, size, out))
		return fail(ring, -EIO);
	return (int64_t)(header + size + TAG);
}

int64_t pmm_ring_seal(struct pmm_ring *ring, const uint8_t *plain, size_t size, uint8_t *out, size_t room)
{
	int64_t done;

	pthread_mutex_lock(&ring->lock);
	done = seal(ring, plain, size, out, room);
	if (done >= 0) { /* the header alone is longer than a tail */
		struct sent *sent = &ring->sent[(ring->next - 1) % SENT_MAX];

		sent->counter = ring->next - 1;
		memcpy(sent->tail, out + done - PMM_TAIL_SIZE, PMM_TAIL_SIZE);
	}
	pthread_mutex_unlock(&ring->lock);
	return done;
}

int pmm_ring_never_sealed(struct pmm_ring *ring, uint64_t counter, const uint8_t *tail)
{
	const struct sent *sent = &ring->sent[counter % SENT_MAX];
	bool is_unused, is_other;

	pthread_mutex_lock(&ring->lock);
	is_unused = counter >= ring->next;
	is_other = counter && counter == sent->counter && memcmp(tail, sent->tail, PMM_TAIL_SIZE);
	pthread_mutex_unlock(&ring->lock);
	return is_unused || is_other;
}

void pmm_ring_renew(struct pmm_ring *ring, const uint8_t *boot)
{
	pthread_mutex_lock(&ring->lock);
	memcpy(ring->boot, boot, PMM_BOOT_SIZE);
	forget_ciphers(ring); /* our own was derived from the old boot id */
	pthread_mutex_unlock(&ring->lock);
}

void pmm_ring_use_gcm(struct pmm_ring *ring, int is_used)
{
	pthread_mutex_lock(&ring->lock);
	ring->uses_gcm = is_used;
	pthread_mutex_unlock(&ring->lock);
}

bool pmm_ring_is_understood_by(struct pmm_ring *ring, const uint8_t *boot)
{
	bool seals_siv;

	pthread_mutex_lock(&ring->lock);
	seals_siv = form(ring) == SEALED_SIV;
	pthread_mutex_unlock(&ring->lock);
	return !seals_siv || !memcmp(boot + PMM_BOOT_SIZE - sizeof(SIV_MARK), SIV_MARK, sizeof(SIV_MARK));
}

static struct cipher *find_cipher(struct pmm_ring *ring, const struct pmm_key *key, const uint8_t *boot)
{
	int i;

	for (i = 0; i < CIPHERS_MAX; i++) {
		struct cipher *cipher = &ring->ciphers[i];

		if (cipher->context && !memcmp(cipher->boot, boot, PMM_BOOT_SIZE) &&
		    !memcmp(cipher->key, key->id, PMM_KEY_ID_SIZE))
			return cipher;
	}
	return NULL;
}

/* Cache a cipher, evicting the least recently used. */
static struct cipher *keep_cipher(struct pmm_ring *ring, const struct cipher *fresh)
{
	struct cipher *oldest = &ring->ciphers[0];
	int i;

	for (i = 1; i < CIPHERS_MAX; i++)
		if (ring->ciphers[i].used < oldest->used)
			oldest = &ring->ciphers[i];
	EVP_CIPHER_CTX_free(oldest->context);
	*oldest = *fresh;
	return oldest;
}

/* Returns 0 or a negated pmm_refusal. Only the last step checks the tag (EVP_EncryptInit(3), "AEAD interface"). */
static int decrypt(struct pmm_ring *ring, struct cipher *cipher, const uint8_t *sealed, size_t size, uint8_t *out)
{
	int written, more;

	if (!prepare(ring, cipher, sealed, 0) ||
	    !EVP_CipherUpdate(cipher->context, out, &written, sealed + SEALED_HEADER, (int)size) ||
	    EVP_CIPHER_CTX_ctrl(cipher->context, EVP_CTRL_AEAD_SET_TAG, TAG, (void *)(sealed + SEALED_HEADER + size)) <= 0)
		return fail(ring, -PMM_FAILED);
	if (EVP_CipherFinal_ex(cipher->context, out + written, &more) > 0)
		return 0;
	ERR_clear_error(); /* a provider may report the wrong tag, which must not pass for the cause of a later failure */
	return -PMM_FORGED;
}

static int refusal(struct pmm_ring *ring, const uint8_t *boot, uint64_t counter)
{
	if (!memcmp(boot, ring->boot, PMM_BOOT_SIZE))
		return PMM_REFLECTED;
	if (!counter || counter > COUNTER_MAX)
		return PMM_COUNTER;
	pmm_windows_note_if_behind(ring->windows, boot, counter);
	return pmm_windows_refusal(ring->windows, boot, counter);
}

/* Both ciphers take the size of the payload, and return 0 or a negated pmm_refusal. */
static int open_siv(struct pmm_ring *ring, const struct pmm_key *key, const uint8_t *sealed, size_t size, uint8_t *out)
{
	struct pmm_siv *siv = siv_of(ring, key);
	uint8_t sign[PMM_SIGNED_MAX];
	int reason = PMM_FAILED;

	if (siv)
		reason = pmm_siv_open(siv, sign, put_signed(ring, sealed, sign), sealed + SEALED_HEADER, size, out);
	return reason == PMM_FAILED ? fail(ring, -PMM_FAILED) : -reason;
}

/* For 0.10.0. */
static int open_gcm(struct pmm_ring *ring, const struct pmm_key *key, const uint8_t *sealed, size_t size, uint8_t *out)
{
	const uint8_t *boot = sealed + 1 + PMM_KEY_ID_SIZE;
	struct cipher *cipher = find_cipher(ring, key, boot), fresh = { 0 };
	int reason;

	if (!cipher && !derive(ring, key, boot, &fresh))
		return fail(ring, -PMM_FAILED);
	reason = decrypt(ring, cipher ? cipher : &fresh, sealed, size, out);
	if (reason) {
		if (!cipher)
			EVP_CIPHER_CTX_free(fresh.context);
		return reason;
	}
	if (!cipher) /* only after authentication, so that forgeries cannot evict entries */
		cipher = keep_cipher(ring, &fresh);
	cipher->used = ++ring->uses;
	return 0;
}

/* Returns the size of the payload, or a negated pmm_refusal. */
static int64_t open_sealed(struct pmm_ring *ring, const uint8_t *sealed, size_t size, uint8_t *out, struct pmm_opened *opened)
{
	const struct pmm_key *key = ring->keys, *end = ring->keys + ring->key_count;
	int reason;

	if (sealed[0] != SEALED_SIV && sealed[0] != SEALED_GCM)
		return -PMM_FORMAT;
	while (key < end && memcmp(key->id, sealed + 1, PMM_KEY_ID_SIZE))
		key++;
	if (key == end)
		return -PMM_UNKNOWN_KEY;
	memcpy(opened->key, key->id, PMM_KEY_ID_SIZE);
	memcpy(opened->boot, sealed + 5, PMM_BOOT_SIZE);
	opened->counter = get_counter(sealed + 17);
	reason = refusal(ring, opened->boot, opened->counter);
	if (reason)
		return -reason;
	size -= SEALED_HEADER + TAG;
	reason = (sealed[0] == SEALED_GCM ? open_gcm : open_siv)(ring, key, sealed, size, out);
	return reason ? reason : (int64_t)size;
}

static int64_t open_plain(struct pmm_ring *ring, const uint8_t *sealed, size_t size, uint8_t *out, struct pmm_opened *opened)
{
	int reason;

	if (sealed[0] != PLAIN)
		return -PMM_FORMAT;
	if (memcmp(sealed + 1, ring->cluster, 8))
		return -PMM_CLUSTER;
	memset(opened->key, 0, PMM_KEY_ID_SIZE);
	memcpy(opened->boot, sealed + 9, PMM_BOOT_SIZE);
	opened->counter = get_counter(sealed + 21);
	reason = refusal(ring, opened->boot, opened->counter);
	if (reason)
		return -reason;
	memcpy(out, sealed + PLAIN_HEADER, size - PLAIN_HEADER);
	return (int64_t)(size - PLAIN_HEADER);
}

int64_t pmm_ring_open(struct pmm_ring *ring, const uint8_t *sealed, size_t size, uint8_t *out, size_t room,
		      struct pmm_opened *opened)
{
	size_t overhead = ring->sealed ? SEALED_HEADER + TAG : PLAIN_HEADER;
	int64_t done;

	if (size >= overhead && size <= PMM_DATAGRAM_MAX && room < size - overhead)
		return -PMM_SIZE; /* the caller's error, so not counted */
	pthread_mutex_lock(&ring->lock);
	if (size < overhead || size > PMM_DATAGRAM_MAX)
		done = -PMM_SIZE;
	else
		done = ring->sealed ? open_sealed(ring, sealed, size, out, opened)
				    : open_plain(ring, sealed, size, out, opened);
	if (done >= 0 && pmm_windows_add(ring->windows, opened->boot, opened->counter, sealed + size - PMM_TAIL_SIZE))
		done = -PMM_REPLAYED; /* without a window, a replay would go undetected */
	if (done != -PMM_FAILED)
		ring->counters[done < 0 ? -done : PMM_OPENED]++;
	pthread_mutex_unlock(&ring->lock);
	return done;
}

uint32_t pmm_ring_take_behind(struct pmm_ring *ring, struct pmm_seen *out, uint32_t room)
{
	uint32_t count;

	pthread_mutex_lock(&ring->lock);
	count = pmm_windows_take_behind(ring->windows, out, room);
	pthread_mutex_unlock(&ring->lock);
	return count;
}

void pmm_ring_failure(struct pmm_ring *ring, char *out, size_t room)
{
	pthread_mutex_lock(&ring->lock);
	snprintf(out, room, "%s", ring->failure);
	pthread_mutex_unlock(&ring->lock);
}

void pmm_ring_counters(struct pmm_ring *ring, uint64_t *counters)
{
	pthread_mutex_lock(&ring->lock);
	memcpy(counters, ring->counters, sizeof(ring->counters));
	counters[PMM_FORGOTTEN] = pmm_windows_forgotten(ring->windows);
	pthread_mutex_unlock(&ring->lock);
}
