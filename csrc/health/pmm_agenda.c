/* SPDX-License-Identifier: Apache-2.0
 * Decides which check comes next. It shares descriptors as health/running/turns.py does for the other kinds of check:
 *
 * 1. Checks whose last run had no answer get at most half of the descriptors.
 * 2. A place, which is an address and a port, starts no check while it holds as many descriptors as are still free.
 * 3. Places that wait take turns. */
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

struct pmm_place {
	uint8_t address[16];
	uint16_t port;
	uint32_t users;
	struct queue queues[2]; /* by was_silent */
};

void pmm_agenda_init(struct pmm_agenda *agenda)
{
	pmm_link_init(&agenda->rounds[0]);
	pmm_link_init(&agenda->rounds[1]);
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

/* -- places ------------------------------------------------------------------------------------------------------------- */

static int compare(const void *one, const void *other)
{
	return memcmp(one, other, offsetof(struct pmm_place, port) + sizeof(uint16_t));
}

int pmm_agenda_add(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct pmm_place *place = calloc(1, sizeof(*place)), **found;

	if (!place)
		return -ENOMEM;
	memcpy(place->address, check->order.address, sizeof(place->address));
	place->port = check->order.port;
	for (int i = 0; i < 2; i++) {
		pmm_link_init(&place->queues[i].link);
		pmm_link_init(&place->queues[i].checks);
	}
	found = tsearch(place, &agenda->places, compare);
	if (!found || *found != place)
		free(place);
	if (!found)
		return -ENOMEM;
	check->place = *found;
	check->place->users++;
	return 0;
}

void pmm_agenda_remove(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct pmm_place *place = check->place;

	pmm_agenda_stop_timer(agenda, check);
	pmm_link_remove(&check->link);
	if (check->progress.waiting_since > 0)
		agenda->waiting--;
	if (--place->users)
		return;
	pmm_link_remove(&place->queues[0].link);
	pmm_link_remove(&place->queues[1].link);
	tdelete(place, &agenda->places, compare);
	free(place);
}

/* -- turns -------------------------------------------------------------------------------------------------------------- */

static void join_round(struct pmm_agenda *agenda, struct queue *queue, bool is_silent)
{
	if (pmm_link_is_alone(&queue->link) && !pmm_link_is_alone(&queue->checks))
		pmm_link_append(&agenda->rounds[is_silent], &queue->link);
}

void pmm_agenda_enqueue(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct queue *queue = &check->place->queues[check->order.was_silent];

	pmm_link_append(&queue->checks, &check->link);
	agenda->waiting++;
	join_round(agenda, queue, check->order.was_silent);
}

/* Negative if the limit has been lowered since the running checks began. */
static int64_t room(const struct pmm_agenda *agenda, bool is_silent)
{
	int64_t all = (int64_t)agenda->descriptors - agenda->running;
	int64_t silent = (int64_t)(agenda->descriptors / 2) - agenda->running_silent;

	return is_silent && silent < all ? silent : all;
}

static struct pmm_check *take_from_round(struct pmm_agenda *agenda, bool is_silent)
{
	struct pmm_link *round = &agenda->rounds[is_silent];

	while (!pmm_link_is_alone(round) && room(agenda, is_silent) > 0) {
		struct queue *queue = (struct queue *)round->next;
		struct pmm_link *first = queue->checks.next;

		pmm_link_remove(&queue->link);
		if (pmm_link_is_alone(&queue->checks))
			continue;
		if (queue->running >= room(agenda, is_silent))
			continue; /* it joins again when one of its checks ends */
		pmm_link_remove(first);
		join_round(agenda, queue, is_silent);
		queue->running++;
		agenda->running++;
		agenda->running_silent += is_silent;
		agenda->waiting--;
		agenda->silent_is_next = !is_silent;
		return (struct pmm_check *)first;
	}
	return NULL;
}

struct pmm_check *pmm_agenda_take(struct pmm_agenda *agenda)
{
	struct pmm_check *check = take_from_round(agenda, agenda->silent_is_next);

	return check ? check : take_from_round(agenda, !agenda->silent_is_next);
}

void pmm_agenda_release(struct pmm_agenda *agenda, struct pmm_check *check)
{
	struct queue *queue = &check->place->queues[check->order.was_silent];

	queue->running--;
	agenda->running--;
	agenda->running_silent -= check->order.was_silent;
	join_round(agenda, queue, check->order.was_silent);
}
