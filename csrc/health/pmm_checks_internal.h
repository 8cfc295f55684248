/* SPDX-License-Identifier: Apache-2.0
 * What the parts of the checks share. pmm_checks.c has the loop, pmm_agenda.c decides which check comes next,
 * pmm_connect.c makes the system calls of one check, and pmm_rest.c reads what its server writes after that. */
#ifndef PMM_CHECKS_INTERNAL_H
#define PMM_CHECKS_INTERNAL_H

#define _GNU_SOURCE
#include "pmm_checks.h"

#include <stdbool.h>
#include <stddef.h>

/* A circular list. A link that is in no list points to itself, as the head of an empty list does. */
struct pmm_link {
	struct pmm_link *previous, *next;
};

static inline void pmm_link_init(struct pmm_link *link)
{
	link->previous = link->next = link;
}

static inline bool pmm_link_is_alone(const struct pmm_link *link)
{
	return link->next == link;
}

static inline void pmm_link_remove(struct pmm_link *link)
{
	link->previous->next = link->next;
	link->next->previous = link->previous;
	pmm_link_init(link);
}

static inline void pmm_link_append(struct pmm_link *list, struct pmm_link *link)
{
	*link = (struct pmm_link){ list->previous, list };
	list->previous->next = link;
	list->previous = link;
}

/* How far one run of a check has got with its dialogue. */
struct pmm_talk {
	bool is_connected, has_texts, is_closed_by_server;
	bool is_known; /* it has the texts, and the routine says that this is enough */
	uint32_t sent;
	char *reply;
	uint32_t size, room;
};

struct pmm_check {
	struct pmm_link link; /* in the queue of its owner, or in the news. It comes first, so a link is also its check. */
	struct pmm_order order;
	struct pmm_owner *owner;
	struct pmm_result result;
	struct pmm_progress progress;
	struct pmm_talk talk;
	double began, deadline;
	uint32_t timer;  /* its position in the heap, or 0 */
	int socket;      /* -1 unless it runs */
	uint32_t events; /* for which epoll watches the socket */
	uint32_t unread; /* the size of its reply, while that is in the news */
	bool has_place;
	char texts[]; /* those of order.dialogue */
};

/* -- the agenda: reads no clock and makes no system call ---------------------------------------------------------------- */

struct pmm_timer {
	double at;
	struct pmm_check *check;
};

/* What a check needs in order to start, as in health/running/turns.py. */
enum pmm_need { PMM_DESCRIPTOR, PMM_PLACE, PMM_SPARE_DESCRIPTOR, PMM_NEEDS };

struct pmm_agenda {
	struct pmm_timer *timers; /* a binary heap from position 1. The caller gives it room for all checks. */
	uint32_t timer_count;
	void *owners;                      /* a tree of tsearch(3) */
	struct pmm_link rounds[PMM_NEEDS]; /* the queues that wait */
	enum pmm_need served_last;
	uint32_t descriptors, running, running_silent, waiting, places, places_held;
};

void pmm_agenda_init(struct pmm_agenda *agenda);
/* Returns 0 or -ENOMEM. */
int pmm_agenda_add(struct pmm_agenda *agenda, struct pmm_check *check);
/* The check must not hold a descriptor. */
void pmm_agenda_remove(struct pmm_agenda *agenda, struct pmm_check *check);
void pmm_agenda_set_timer(struct pmm_agenda *agenda, struct pmm_check *check, double at);
void pmm_agenda_stop_timer(struct pmm_agenda *agenda, struct pmm_check *check);
/* Lets a check that is due wait for its turn. */
void pmm_agenda_enqueue(struct pmm_agenda *agenda, struct pmm_check *check);
/* The check that may start now, or NULL. It holds a descriptor until pmm_agenda_release. */
struct pmm_check *pmm_agenda_take(struct pmm_agenda *agenda);
void pmm_agenda_give_up_place(struct pmm_agenda *agenda, struct pmm_check *check);
void pmm_agenda_release(struct pmm_agenda *agenda, struct pmm_check *check);

/* -- one connection ----------------------------------------------------------------------------------------------------- */

/* A longer reply is kept only as far as it is needed. */
enum { PMM_SHORT_REPLY = 4096 };

/* The socket of a check that has ended, for the next one. */
struct pmm_spare {
	int socket;
	bool is_ipv6;
};

/* These two return an outcome, or EALREADY if nothing new has come. */
int pmm_connect_begin(struct pmm_check *check, struct pmm_spare *spare);
int pmm_connect_outcome(struct pmm_check *check);
void pmm_connect_drop_reply(struct pmm_check *check);
void pmm_connect_end(struct pmm_check *check, struct pmm_spare *spare);
/* Closes a descriptor unless it is -1, and sets it to -1. */
void pmm_close(int *descriptor);
void pmm_reset_on_close(int socket);

/* -- the rests of replies ----------------------------------------------------------------------------------------------- */

/* This bit in the data of an epoll event tells a rest from a check. No pointer from malloc has it. */
enum { PMM_IS_REST = 1 };

struct pmm_rests {
	struct pmm_link all;
	int epoll;
	struct pmm_agenda *agenda; /* in which each rest counts as running, because it holds a descriptor */
};

/* Takes the socket away from the check, unless memory is short. */
void pmm_rests_adopt(struct pmm_rests *rests, struct pmm_check *check, double now);
void pmm_rests_read(struct pmm_rests *rests, uint64_t event, double now);
/* When pmm_rests_look has to be called, which may be INFINITY. Each call serves one connection. */
double pmm_rests_due(const struct pmm_rests *rests);
void pmm_rests_look(struct pmm_rests *rests, double now);
/* It leaves epoll alone, which a child process shares with its parent. */
void pmm_rests_close(struct pmm_rests *rests);

#endif
