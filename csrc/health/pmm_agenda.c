/* SPDX-License-Identifier: Apache-2.0
 * Decides which check comes next. It shares descriptors and places as health/running/turns.py does for the other kinds of
 * check:
 *
 * 1. Checks whose last run had no answer get at most half of the descriptors.
 * 2. An owner, which is an address and a port, starts no check while it holds as many descriptors as are still free.
 * 3. A check that needs a place starts only while one is free. One whose last run had no answer needs none.
 * 4. Owners that wait take turns. */
#include "pmm_checks_internal.h"

#include <errno.h>
#include <search.h>
#include <stdlib.h>
#include <string.h>

struct queue {
	struct pmm_link link; /* in a round. It comes first, so a link is also its queue. */
	struct pmm_link checks;
	uint32_t running;
};

struct pmm_owner {
	uint8_t address[16];
	uint16_t port;
	uint32_t users;
	struct queue queues[PMM_NEEDS];
};

void pmm_agenda_init(struct pmm_agenda *agenda)
{
	for (int need = 0; need < PMM_NEEDS; need++)
		pmm_link_init(&agenda->rounds[need]);
}

/* -- timers ------------------------------------------------------------------------------------------------------------- */

static void put(struct pmm_agenda *agenda, uint32_t position, struct pmm_timer timer)
{
	agenda->timers[position] = timer;
	timer.check->timer = position;
}

/* Fills the gap at this position of the heap. */
static void settle(struct pmm_agenda *agenda, uint32_t gap, struct pmm_timer timer)
{
	const struct pmm_timer *timers = agenda->timers;

	for (; gap > 1 && timers[gap / 2].at > timer.at; gap /= 2)
		put(agenda, gap, timers[gap / 2]);
	for (uint32_t child; (child = 2 * gap) <= agenda->timer_count; gap = child) {
		if (child < agenda->timer_count && timers[child + 1].at < timers[child].at)
			child++;
		if (timers[child].at >= timer.at)
			break;
		put(agenda, gap, timers[child]);
	}
	put(agenda, gap, timer);
}

void pmm_agenda_set_timer(struct pmm_agenda *agenda, struct pmm_check *check, double at)
{
	settle(agenda, check->timer ? check->timer : ++agenda->timer_count, (struct pmm_timer){ at, check });
}

void pmm_agenda_stop_timer(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct pmm_timer last;

	if (!check->timer)
		return;
	last = agenda->timers[agenda->timer_count--];
	if (last.check != check)
		settle(agenda, check->timer, last);
	check->timer = 0;
}

/* -- owners ------------------------------------------------------------------------------------------------------------- */

static int compare(const void *one, const void *other)
{
	return memcmp(one, other, offsetof(struct pmm_owner, port) + sizeof(uint16_t));
}

int pmm_agenda_add(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct pmm_owner *owner = calloc(1, sizeof(*owner)), **found;

	if (!owner)
		return -ENOMEM;
	memcpy(owner->address, check->order.address, sizeof(owner->address));
	owner->port = check->order.port;
	for (int need = 0; need < PMM_NEEDS; need++) {
		pmm_link_init(&owner->queues[need].link);
		pmm_link_init(&owner->queues[need].checks);
	}
	found = tsearch(owner, &agenda->owners, compare);
	if (!found || *found != owner)
		free(owner);
	if (!found)
		return -ENOMEM;
	check->owner = *found;
	check->owner->users++;
	return 0;
}

void pmm_agenda_remove(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct pmm_owner *owner = check->owner;

	pmm_agenda_stop_timer(agenda, check);
	pmm_link_remove(&check->link);
	if (check->progress.waiting_since > 0)
		agenda->waiting--;
	if (--owner->users)
		return;
	for (int need = 0; need < PMM_NEEDS; need++)
		pmm_link_remove(&owner->queues[need].link);
	tdelete(owner, &agenda->owners, compare);
	free(owner);
}

/* -- turns -------------------------------------------------------------------------------------------------------------- */

static enum pmm_need need_of(const struct pmm_check *check)
{
	if (check->order.was_silent)
		return PMM_SPARE_DESCRIPTOR;
	return check->order.dialogue.place > 0 ? PMM_PLACE : PMM_DESCRIPTOR;
}

static void join_round(struct pmm_agenda *agenda, struct queue *queue, enum pmm_need need)
{
	if (pmm_link_is_alone(&queue->link) && !pmm_link_is_alone(&queue->checks))
		pmm_link_append(&agenda->rounds[need], &queue->link);
}

void pmm_agenda_enqueue(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct queue *queue = &check->owner->queues[need_of(check)];

	pmm_link_append(&queue->checks, &check->link);
	agenda->waiting++;
	join_round(agenda, queue, need_of(check));
}

/* Negative if the limit has been lowered since the running checks began. */
static int64_t room(const struct pmm_agenda *agenda, enum pmm_need need)
{
	int64_t all = (int64_t)agenda->descriptors - agenda->running;
	int64_t silent = (int64_t)(agenda->descriptors / 2) - agenda->running_silent;

	return need == PMM_SPARE_DESCRIPTOR && silent < all ? silent : all;
}

static struct pmm_check *take_from_round(struct pmm_agenda *agenda, enum pmm_need need)
{
	struct pmm_link *round = &agenda->rounds[need];

	if (need == PMM_PLACE && agenda->places_held >= agenda->places)
		return NULL;
	while (!pmm_link_is_alone(round) && room(agenda, need) > 0) {
		struct queue *queue = (struct queue *)round->next;
		struct pmm_check *first = (struct pmm_check *)queue->checks.next;

		pmm_link_remove(&queue->link);
		if (pmm_link_is_alone(&queue->checks))
			continue;
		if (queue->running >= room(agenda, need))
			continue; /* it joins again when one of its checks ends */
		pmm_link_remove(&first->link);
		join_round(agenda, queue, need);
		first->has_place = need == PMM_PLACE;
		queue->running++;
		agenda->running++;
		agenda->running_silent += first->order.was_silent;
		agenda->places_held += first->has_place;
		agenda->waiting--;
		agenda->served_last = need;
		return first;
	}
	return NULL;
}

struct pmm_check *pmm_agenda_take(struct pmm_agenda *agenda)
{
	struct pmm_check *check = NULL;

	for (unsigned turn = 1; turn <= PMM_NEEDS && !check; turn++)
		check = take_from_round(agenda, (agenda->served_last + turn) % PMM_NEEDS);
	return check;
}

void pmm_agenda_give_up_place(struct pmm_agenda *agenda, struct pmm_check *check)
{
	agenda->places_held -= check->has_place;
	check->has_place = false;
}

void pmm_agenda_release(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct queue *queue = &check->owner->queues[need_of(check)];

	pmm_agenda_give_up_place(agenda, check);
	queue->running--;
	agenda->running--;
	agenda->running_silent -= check->order.was_silent;
	join_round(agenda, queue, need_of(check));
}
