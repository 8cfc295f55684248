/* SPDX-License-Identifier: Apache-2.0
 * Anti-replay windows, one per sender: a port of replay.py. At capacity, the least recently heard sender is evicted. */
#include "pmm_pulse_internal.h"

enum { SPAN = 1024, BUCKETS = 4096, BEHIND_MAX = 16 };

struct window {
	struct window *next; /* in its bucket */
	struct window *newer, *older;
	uint64_t highest;
	uint64_t seen[SPAN / 64]; /* bit `counter % SPAN` of those not further than SPAN behind the highest */
	uint8_t boot[PMM_BOOT_SIZE];
	uint8_t tail[PMM_TAIL_SIZE]; /* of the datagram with the highest counter */
};

struct pmm_windows {
	struct window *buckets[BUCKETS];
	struct window *newest, *oldest;
	uint32_t count, capacity;
	uint64_t forgotten;
	struct pmm_seen behind[BEHIND_MAX];
	uint32_t behind_count;
};

struct pmm_windows *pmm_windows_new(uint32_t capacity)
{
	struct pmm_windows *w = calloc(1, sizeof(*w));

	if (w)
		w->capacity = capacity;
	return w;
}

void pmm_windows_free(struct pmm_windows *w)
{
	struct window *window, *older;

	if (!w)
		return;
	for (window = w->newest; window; window = older) {
		older = window->older;
		free(window);
	}
	free(w);
}

static struct window **bucket(struct pmm_windows *w, const uint8_t *boot)
{
	return &w->buckets[(boot[0] << 8 | boot[1]) % BUCKETS]; /* a boot is random */
}

static struct window *find(struct pmm_windows *w, const uint8_t *boot)
{
	struct window *window = *bucket(w, boot);

	while (window && memcmp(window->boot, boot, PMM_BOOT_SIZE))
		window = window->next;
	return window;
}

static void detach(struct pmm_windows *w, struct window *window)
{
	*(window->newer ? &window->newer->older : &w->newest) = window->older;
	*(window->older ? &window->older->newer : &w->oldest) = window->newer;
}

static void attach(struct pmm_windows *w, struct window *window)
{
	window->newer = NULL;
	window->older = w->newest;
	*(w->newest ? &w->newest->newer : &w->oldest) = window;
	w->newest = window;
}

static void forget_oldest(struct pmm_windows *w)
{
	struct window *window = w->oldest, **at = bucket(w, window->boot);

	while (*at != window)
		at = &(*at)->next;
	*at = window->next;
	detach(w, window);
	free(window);
	w->count--;
	w->forgotten++;
}

int pmm_windows_refusal(struct pmm_windows *w, const uint8_t *boot, uint64_t counter)
{
	const struct window *window = find(w, boot);

	if (!window || counter > window->highest)
		return 0;
	if (window->highest - counter >= SPAN)
		return PMM_STALE;
	return window->seen[counter % SPAN / 64] >> counter % 64 & 1 ? PMM_REPLAYED : 0;
}

void pmm_windows_note_if_behind(struct pmm_windows *w, const uint8_t *boot, uint64_t counter)
{
	const struct window *window = find(w, boot);
	struct pmm_seen *seen;
	uint32_t i;

	if (!window || counter > window->highest || w->behind_count == BEHIND_MAX)
		return;
	/* The first note stays: a sender that was rolled back may soon pass its highest counter, and so hide the proof. */
	for (i = 0; i < w->behind_count; i++)
		if (!memcmp(w->behind[i].boot, boot, PMM_BOOT_SIZE))
			return;
	seen = &w->behind[w->behind_count++];
	memcpy(seen->boot, boot, PMM_BOOT_SIZE);
	memcpy(seen->tail, window->tail, PMM_TAIL_SIZE);
	seen->counter = window->highest;
}

uint32_t pmm_windows_take_behind(struct pmm_windows *w, struct pmm_seen *out, uint32_t room)
{
	uint32_t count = w->behind_count < room ? w->behind_count : room;

	memcpy(out, w->behind, count * sizeof(*out));
	w->behind_count = 0;
	return count;
}

int pmm_windows_add(struct pmm_windows *w, const uint8_t *boot, uint64_t counter, const uint8_t *tail)
{
	struct window *window = find(w, boot);
	uint64_t at;

	if (window) {
		detach(w, window);
	} else {
		window = calloc(1, sizeof(*window));
		if (!window)
			return -ENOMEM;
		memcpy(window->boot, boot, PMM_BOOT_SIZE);
		window->next = *bucket(w, boot);
		*bucket(w, boot) = window;
		window->highest = counter;
		w->count++;
	}
	attach(w, window);
	if (counter > window->highest && counter - window->highest >= SPAN) {
		memset(window->seen, 0, sizeof(window->seen));
	} else {
		for (at = window->highest + 1; at <= counter; at++) /* numbers that are skipped have not been seen */
			window->seen[at % SPAN / 64] &= ~(1ull << at % 64);
	}
	if (counter >= window->highest) { /* equal in a new window */
		window->highest = counter;
		memcpy(window->tail, tail, PMM_TAIL_SIZE);
	}
	window->seen[counter % SPAN / 64] |= 1ull << counter % 64;
	if (w->count > w->capacity) /* last: with a capacity of 0, the new window itself is evicted */
		forget_oldest(w);
	return 0;
}

uint64_t pmm_windows_forgotten(const struct pmm_windows *w)
{
	return w->forgotten;
}
