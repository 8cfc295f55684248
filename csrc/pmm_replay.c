/* SPDX-License-Identifier: Apache-2.0
 * Anti-replay windows, one per sender: a port of replay.py. At capacity, the least recently heard sender is evicted. */
#include "pmm_pulse_internal.h"

enum { SPAN = 1024, BUCKETS = 4096 };

struct window {
	struct window *next; /* in its bucket */
	struct window *newer, *older;
	uint64_t highest;
	uint64_t seen[SPAN / 64]; /* bit `counter % SPAN` of those not further than SPAN behind the highest */
	uint8_t boot[PMM_BOOT_SIZE];
};

struct pmm_windows {
	struct window *buckets[BUCKETS];
	struct window *newest, *oldest;
	uint32_t count, capacity;
	uint64_t forgotten;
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

int pmm_windows_add(struct pmm_windows *w, const uint8_t *boot, uint64_t counter)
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
	if (counter > window->highest)
		window->highest = counter;
	window->seen[counter % SPAN / 64] |= 1ull << counter % 64;
	if (w->count > w->capacity) /* last: with a capacity of 0, the new window itself is evicted */
		forget_oldest(w);
	return 0;
}

uint64_t pmm_windows_forgotten(const struct pmm_windows *w)
{
	return w->forgotten;
}
