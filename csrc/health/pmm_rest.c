/* SPDX-License-Identifier: Apache-2.0
 * The connections whose checks are over while the server may still be writing. read_the_rest in
 * pyminuteman/health/dialogue.py has the rules and their reasons. */
#include "pmm_checks_internal.h"

#include <errno.h>
#include <math.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>

static const double PAUSE_SECONDS = PMM_REST_PAUSE_MILLISECONDS / 1000.0, TOTAL_SECONDS = PMM_REST_MILLISECONDS / 1000.0;

struct pmm_rest {
	struct pmm_link link; /* in pmm_rests.all. It comes first, so a link is also its connection. */
	int socket;
	bool resets;
	size_t size;
	double began, look_at;
};

static bool is_over(const struct pmm_rest *rest, double now)
{
	double earned = (double)rest->size / PMM_REST_BYTES_PER_MILLISECOND / 1000;

	return rest->size >= PMM_REST_MAX || now >= rest->began + fmin(TOTAL_SECONDS, 2 * PAUSE_SECONDS + earned);
}

/* Every pause is equally long, so the list stays in the order of `look_at`. */
static void look_later(struct pmm_rests *rests, struct pmm_rest *rest, double now)
{
	rest->look_at = now + PAUSE_SECONDS;
	pmm_link_remove(&rest->link);
	pmm_link_append(&rests->all, &rest->link);
}

static void end(struct pmm_rests *rests, struct pmm_rest *rest)
{
	epoll_ctl(rests->epoll, EPOLL_CTL_DEL, rest->socket, NULL); /* end_run in pmm_checks.c says why */
	pmm_close(&rest->socket);
	pmm_link_remove(&rest->link);
	rests->agenda->running--;
	free(rest);
}

void pmm_rests_adopt(struct pmm_rests *rests, struct pmm_check *check, double now)
{
	struct pmm_rest *rest = malloc(sizeof(*rest));
	struct epoll_event event = { .events = EPOLLIN, .data.u64 = (uintptr_t)rest | PMM_IS_REST };

	if (!rest || epoll_ctl(rests->epoll, check->events ? EPOLL_CTL_MOD : EPOLL_CTL_ADD, check->socket, &event)) {
		free(rest);
		return;
	}
	*rest = (struct pmm_rest){ .socket = check->socket, .resets = check->order.dialogue.resets, .began = now };
	pmm_link_init(&rest->link);
	look_later(rests, rest, now);
	rests->agenda->running++;
	check->socket = -1;
	check->events = 0;
}

void pmm_rests_read(struct pmm_rests *rests, uint64_t event, double now)
{
	struct pmm_rest *rest = (struct pmm_rest *)(uintptr_t)(event & ~(uint64_t)PMM_IS_REST);
	/* With MSG_TRUNC, TCP discards the bytes instead of copying them (tcp(7)). */
	static char nowhere[PMM_REPLY_MAX];
	ssize_t count = recv(rest->socket, nowhere, sizeof(nowhere), MSG_TRUNC);

	if (count < 0 && errno == EAGAIN)
		return;
	if (count == 0 && rest->resets)
		pmm_reset_on_close(rest->socket);
	if (count > 0)
		rest->size += (size_t)count;
	if (count <= 0 || is_over(rest, now))
		end(rests, rest);
	else
		look_later(rests, rest, now);
}

double pmm_rests_due(const struct pmm_rests *rests)
{
	return pmm_link_is_alone(&rests->all) ? INFINITY : ((const struct pmm_rest *)rests->all.next)->look_at;
}

void pmm_rests_look(struct pmm_rests *rests, double now)
{
	struct pmm_rest *rest = (struct pmm_rest *)rests->all.next;

	if (is_over(rest, now)) {
		end(rests, rest);
		return;
	}
	shutdown(rest->socket, SHUT_WR); /* doing that again has no effect */
	look_later(rests, rest, now);
}

void pmm_rests_close(struct pmm_rests *rests)
{
	while (!pmm_link_is_alone(&rests->all)) {
		struct pmm_rest *rest = (struct pmm_rest *)rests->all.next;

		pmm_close(&rest->socket);
		pmm_link_remove(&rest->link);
		free(rest);
	}
}
