/* SPDX-License-Identifier: Apache-2.0
 * The gossip queue: a port of gossip.py, which explains the rules. One suite checks that both agree.
 *
 * This version also filters the loop's input. After a failure, four of five received records are duplicates. Their sender is
 * noted (it needs no copy) and they are dropped, so only new records wake the interpreter. Just the newest record of each node
 * is queued, so the backlog never exceeds the table's size. No clock, no lock, no socket: the time is an argument. */
#include "pmm_pulse_internal.h"

#include <math.h>

enum {
	BUCKETS = 4096,
	ENTRIES_MAX = 65536, /* further ids are not filtered */
	NEIGHBOURS_MAX = 256,
	RECORDS_PER_MESSAGE = 512, /* LIST_MAX of decoding.py */
	HEADER = 5,                /* of a message of records: two bytes, and at most three for how many */
	ELEMENT_MAX = 8900,        /* within codec.py's payload limit; valid records are smaller */
	NEWS_BYTES_MAX = 4 << 20   /* that wait for the loop */
};

static const double ACCEPT_SECONDS = 0.2; /* a delivered record not accepted by then counts as rejected */
static const double OWN_PAUSE = 0.1, OWN_PAUSE_PER_MEMBER = 0.002, OWN_PAUSE_MAX = 5;

struct neighbours { /* a bit set, indexed by slot */
	uint64_t bits[NEIGHBOURS_MAX / 64];
};

struct version {
	uint64_t epoch, version;
};

struct news {                    /* a record that waits for the loop */
	struct news *next, **at; /* in its neighbour's queue */
	struct entry *of;
	int from;
	size_t size;
	uint8_t element[]; /* encoded */
};

struct entry {
	struct entry *next; /* in its bucket */
	uint8_t node[PMM_NODE_SIZE];
	struct version taken;   /* in the table */
	struct version offered; /* queued for the loop, or delivered */
	double delivered_at;
	struct news *news;      /* the offered record, until delivered */
	struct neighbours have; /* neighbours that sent the offered version */
	struct record *waiting;
};

struct record {
	struct record *next;
	struct entry *of; /* NULL: our own */
	struct version version;
	struct neighbours have;
	size_t size;
	uint8_t element[]; /* encoded */
};

struct pmm_gossip {
	double batch, urgent;
	struct entry *buckets[BUCKETS];
	uint32_t count;
	uint8_t self[PMM_NODE_SIZE];
	uint8_t neighbours[NEIGHBOURS_MAX][PMM_NODE_SIZE];
	bool present[NEIGHBOURS_MAX];
	struct news *news[NEIGHBOURS_MAX], **last_news[NEIGHBOURS_MAX]; /* a FIFO per neighbour */
	size_t news_bytes;
	struct record *waiting, *own, *sending; /* the last is being sent */
	double due, own_due, own_sent_at;
	uint32_t to;         /* slot of the current recipient */
	struct record *from; /* next record for it */
	uint64_t known, unread;
};

int pmm_gossip_new(struct pmm_gossip **out, double batch, double urgent, const uint8_t *self)
{
	struct pmm_gossip *g = calloc(1, sizeof(*g));

	if (!g)
		return -ENOMEM;
	g->batch = batch;
	g->urgent = urgent;
	g->due = g->own_due = INFINITY;
	g->own_sent_at = -INFINITY;
	memcpy(g->self, self, PMM_NODE_SIZE);
	*out = g;
	return 0;
}

static void free_records(struct record **first)
{
	struct record *next;

	for (; *first; *first = next) {
		next = (*first)->next;
		free(*first);
	}
}

static void drop_news(struct pmm_gossip *g, struct news *news)
{
	*news->at = news->next;
	if (news->next)
		news->next->at = news->at;
	else
		g->last_news[news->from] = news->at;
	news->of->news = NULL;
	g->news_bytes -= news->size;
	free(news);
}

void pmm_gossip_free(struct pmm_gossip *g)
{
	struct entry *next;
	int i;

	if (!g)
		return;
	for (i = 0; i < NEIGHBOURS_MAX; i++)
		while (g->news[i])
			drop_news(g, g->news[i]);
	free_records(&g->waiting);
	free_records(&g->sending);
	free(g->own);
	for (i = 0; i < BUCKETS; i++) {
		for (; g->buckets[i]; g->buckets[i] = next) {
			next = g->buckets[i]->next;
			free(g->buckets[i]);
		}
	}
	free(g);
}

/* -- neighbours ------------------------------------------------------------------------------------------------------- */

static int slot_of(const struct pmm_gossip *g, const uint8_t *node)
{
	int i;

	for (i = 0; i < NEIGHBOURS_MAX; i++)
		if (g->present[i] && !memcmp(g->neighbours[i], node, PMM_NODE_SIZE))
			return i;
	return -1;
}

static void note(struct neighbours *have, int slot, bool has)
{
	uint64_t bit = 1ull << (slot & 63);

	if (slot < 0)
		return;
	if (has)
		have->bits[slot / 64] |= bit;
	else
		have->bits[slot / 64] &= ~bit;
}

static bool has(const struct neighbours *have, int slot)
{
	return have->bits[slot / 64] >> (slot & 63) & 1;
}

void pmm_gossip_link(struct pmm_gossip *g, const uint8_t *node)
{
	int i;

	if (slot_of(g, node) >= 0)
		return;
	for (i = 0; i < NEIGHBOURS_MAX && g->present[i]; i++)
		;
	if (i == NEIGHBOURS_MAX)
		return;
	memcpy(g->neighbours[i], node, PMM_NODE_SIZE);
	g->present[i] = true;
	g->last_news[i] = &g->news[i];
}

void pmm_gossip_unlink(struct pmm_gossip *g, const uint8_t *node)
{
	int slot = slot_of(g, node), i;
	struct record *record;
	struct entry *entry;

	if (slot < 0)
		return;
	g->present[slot] = false;
	while (g->news[slot]) { /* the loop would ignore these now; accept them from other neighbours */
		g->news[slot]->of->offered = g->news[slot]->of->taken;
		drop_news(g, g->news[slot]);
	}
	for (record = g->waiting; record; record = record->next) /* the slot will be reused */
		note(&record->have, slot, false);
	for (i = 0; i < BUCKETS; i++)
		for (entry = g->buckets[i]; entry; entry = entry->next)
			note(&entry->have, slot, false);
}

/* Write the header of a message of `count` records. Returns `length`. */
static size_t begin_message(uint8_t *out, size_t count, size_t length)
{
	memcpy(out, "\x92\x20\xdc", 3);
	out[3] = (uint8_t)(count >> 8);
	out[4] = (uint8_t)count;
	return length;
}

/* -- duplicate filter ------------------------------------------------------------------------------------------------- */

static struct entry **bucket(struct pmm_gossip *g, const uint8_t *node)
{
	return &g->buckets[(node[0] << 8 | node[1]) % BUCKETS];
}

static struct entry *find(struct pmm_gossip *g, const uint8_t *node)
{
	struct entry *entry = *bucket(g, node);

	while (entry && memcmp(entry->node, node, PMM_NODE_SIZE))
		entry = entry->next;
	return entry;
}

static struct entry *find_or_make(struct pmm_gossip *g, const uint8_t *node)
{
	struct entry *entry = find(g, node);

	if (entry || g->count >= ENTRIES_MAX)
		return entry;
	entry = calloc(1, sizeof(*entry));
	if (!entry)
		return NULL;
	memcpy(entry->node, node, PMM_NODE_SIZE);
	entry->next = *bucket(g, node);
	*bucket(g, node) = entry;
	g->count++;
	return entry;
}

static int compare(struct version one, struct version other)
{
	if (one.epoch != other.epoch)
		return one.epoch < other.epoch ? -1 : 1;
	return one.version < other.version ? -1 : one.version > other.version;
}

static void drop_waiting(struct pmm_gossip *g, struct entry *entry)
{
	struct record **at = &g->waiting, *record = entry->waiting;

	if (!record)
		return;
	while (*at != record)
		at = &(*at)->next;
	*at = record->next;
	free(record);
	entry->waiting = NULL;
}

void pmm_gossip_forget(struct pmm_gossip *g, const uint8_t *node)
{
	struct entry **at = bucket(g, node), *entry = find(g, node);

	if (!entry)
		return;
	drop_waiting(g, entry);
	if (entry->news) { /* a new record of the node still waits for the loop */
		entry->taken = (struct version){ 0 };
		return;
	}
	while (*at != entry)
		at = &(*at)->next;
	*at = entry->next;
	free(entry);
	g->count--;
}

void pmm_gossip_mark_known(struct pmm_gossip *g, const uint8_t *node, uint64_t epoch, uint64_t version,
			   const uint8_t *neighbour)
{
	const struct entry *entry = find(g, node);

	if (entry && entry->waiting && entry->waiting->version.epoch == epoch && entry->waiting->version.version <= version)
		note(&entry->waiting->have, slot_of(g, neighbour), true);
}

/* Whether a record that a neighbour sends is known. */
static bool is_known(struct entry *entry, struct version version, int slot, double now)
{
	if (compare(version, entry->taken) <= 0) {
		if (entry->waiting && entry->waiting->version.epoch == version.epoch &&
		    entry->waiting->version.version <= version.version)
			note(&entry->waiting->have, slot, true);
		return true;
	}
	if (compare(version, entry->offered) > 0 || (!entry->news && now - entry->delivered_at >= ACCEPT_SECONDS))
		return false;
	if (!compare(version, entry->offered))
		note(&entry->have, slot, true);
	return true;
}

static void offer(struct pmm_gossip *g, struct entry *entry, struct version version, int slot,
		  const struct pmm_elements *elements)
{
	struct news *news = g->news_bytes + elements->size > NEWS_BYTES_MAX ? NULL : malloc(sizeof(*news) + elements->size);

	if (!news) {
		g->unread++; /* anti-entropy repairs the loss */
		return;
	}
	if (entry->news)
		drop_news(g, entry->news);
	*news = (struct news){ .at = g->last_news[slot], .of = entry, .from = slot, .size = elements->size };
	memcpy(news->element, elements->element, elements->size);
	*g->last_news[slot] = entry->news = news;
	g->last_news[slot] = &news->next;
	g->news_bytes += news->size;
	entry->offered = version;
	memset(&entry->have, 0, sizeof(entry->have));
	note(&entry->have, slot, true);
}

int pmm_gossip_receive(struct pmm_gossip *g, const uint8_t *neighbour, const uint8_t *message, size_t size, double now)
{
	int slot = slot_of(g, neighbour);
	struct pmm_elements elements;
	struct version version;
	struct entry *entry;

	if (slot < 0 || !pmm_elements_begin(&elements, message, size))
		return -EINVAL;
	while (elements.left)
		if (!pmm_elements_next(&elements, &version.epoch, &version.version) || elements.size > ELEMENT_MAX ||
		    !memcmp(elements.node, g->self, PMM_NODE_SIZE))
			return -EINVAL;
	pmm_elements_begin(&elements, message, size);
	while (elements.left) {
		pmm_elements_next(&elements, &version.epoch, &version.version);
		entry = find_or_make(g, elements.node);
		if (!entry)
			return -EINVAL;
		if (is_known(entry, version, slot, now))
			g->known++;
		else
			offer(g, entry, version, slot, &elements);
	}
	return g->news[slot] != NULL;
}

size_t pmm_gossip_news(struct pmm_gossip *g, const uint8_t *neighbour, uint8_t *out, size_t room, double now)
{
	size_t length = HEADER, count = 0;
	int slot = slot_of(g, neighbour);
	struct news *news;

	while (slot >= 0 && (news = g->news[slot]) && length + news->size <= room && count < RECORDS_PER_MESSAGE) {
		memcpy(out + length, news->element, news->size);
		length += news->size;
		count++;
		news->of->delivered_at = now;
		drop_news(g, news);
	}
	return count ? begin_message(out, count, length) : 0;
}

void pmm_gossip_count(const struct pmm_gossip *g, struct pmm_pulse_counters *out)
{
	out->known = g->known;
	out->unread += g->unread;
}

/* -- forwarding ------------------------------------------------------------------------------------------------------- */

static struct record *make_record(struct entry *entry, uint64_t epoch, uint64_t version, const uint8_t *element, size_t size)
{
	struct record *record = malloc(sizeof(*record) + size);

	if (!record)
		return NULL;
	memset(record, 0, sizeof(*record));
	record->of = entry;
	record->version = (struct version){ epoch, version };
	record->size = size;
	memcpy(record->element, element, size);
	return record;
}

int pmm_gossip_add(struct pmm_gossip *g, const struct pmm_record *given, const uint8_t *source, int urgent, double now)
{
	struct entry *entry = find_or_make(g, given->node);
	struct record *record;

	if (!entry)
		return -ENOMEM;
	record = make_record(entry, given->epoch, given->version, given->element, given->size);
	if (!record)
		return -ENOMEM;
	drop_waiting(g, entry);
	entry->taken = record->version;
	if (!compare(entry->offered, record->version))
		record->have = entry->have;
	note(&record->have, slot_of(g, source), true);
	note(&record->have, slot_of(g, given->node), true);
	entry->waiting = record;
	record->next = g->waiting;
	g->waiting = record;
	g->due = fmin(g->due, now + (urgent ? g->urgent : g->batch));
	return 0;
}

int pmm_gossip_own(struct pmm_gossip *g, const uint8_t *element, size_t size, int urgent, uint32_t members, double now)
{
	struct record *record = make_record(NULL, 0, 0, element, size);
	double due = now + g->urgent;

	if (!record)
		return -ENOMEM;
	if (!urgent)
		due = fmax(now + g->batch, g->own_sent_at + fmin(OWN_PAUSE_MAX, OWN_PAUSE + members * OWN_PAUSE_PER_MEMBER));
	g->own_due = g->own ? fmin(g->own_due, due) : due;
	free(g->own);
	g->own = record;
	return 0;
}

double pmm_gossip_next(const struct pmm_gossip *g)
{
	return fmin(g->due, g->own_due);
}

/* Start sending the queued records. */
static void flush(struct pmm_gossip *g, double now)
{
	struct record *record;

	g->sending = g->waiting;
	g->waiting = NULL;
	g->due = INFINITY;
	for (record = g->sending; record; record = record->next)
		record->of->waiting = NULL;
	if (g->own && g->own_due <= now + g->urgent) {
		g->own->next = g->sending;
		g->sending = g->own;
		g->own = NULL;
		g->own_due = INFINITY;
		g->own_sent_at = now;
	}
	g->to = 0;
	g->from = g->sending;
}

size_t pmm_gossip_poll(struct pmm_gossip *g, double now, uint8_t *neighbour, uint8_t *out, size_t room)
{
	if (!g->sending && pmm_gossip_next(g) <= now)
		flush(g, now);
	for (; g->sending && g->to < NEIGHBOURS_MAX; g->to++, g->from = g->sending) {
		size_t length = HEADER, count = 0;

		if (!g->present[g->to])
			continue;
		for (; g->from && count < RECORDS_PER_MESSAGE; g->from = g->from->next) {
			if (has(&g->from->have, (int)g->to) || HEADER + g->from->size > room)
				continue;
			if (length + g->from->size > room)
				break;
			memcpy(out + length, g->from->element, g->from->size);
			length += g->from->size;
			count++;
		}
		if (!count)
			continue;
		memcpy(neighbour, g->neighbours[g->to], PMM_NODE_SIZE);
		return begin_message(out, count, length);
	}
	free_records(&g->sending);
	return 0;
}
