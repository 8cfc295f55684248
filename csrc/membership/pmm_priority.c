/* SPDX-License-Identifier: Apache-2.0
 * Limits the time that a thread runs at real-time priority.
 *
 * A SCHED_FIFO thread runs until it blocks, and Linux reserves only 5 % of a core for all other work (sched(7),
 * sched_rt_runtime_us). Anyone who can reach our port can keep the pulse from blocking. So its processor time goes into a leaky
 * bucket: the thread drops to normal priority when the bucket exceeds BURST_SECONDS, and returns when it is empty.
 * RLIMIT_RTTIME would not do: it applies to the whole process, and it ends in SIGKILL. */
#include "pmm_pulse_internal.h"

#include <math.h>
#include <time.h>

static const double SHARE = 0.25;            /* of a core: the rate at which the bucket leaks */
static const double BURST_SECONDS = 0.05;    /* enough to read a full receive buffer after a stall */
static const double DEBT_MAX_SECONDS = 0.25; /* so the priority returns a second after a flood, however long that was */

static double thread_seconds(void)
{
	struct timespec used;

	clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used);
	return (double)used.tv_sec + (double)used.tv_nsec * 1e-9;
}

void pmm_priority_begin(struct pmm_priority *priority, double now)
{
	*priority = (struct pmm_priority){ .at = now, .used = thread_seconds() };
	/* Asks the system, because a thread also inherits real-time priority from a program that has it. */
	priority->is_limited = !pthread_getschedparam(pthread_self(), &priority->policy, &priority->parameters) &&
			       priority->parameters.sched_priority > 0;
}

void pmm_priority_limit(struct pmm_priority *priority, double now, bool has_backlog, struct pmm_pulse_counters *counters)
{
	static const struct sched_param normal;
	double used, leaked;

	if (!priority->is_limited)
		return;
	used = thread_seconds();
	/* On a busy host a lowered thread gets less than its share. Its backlog shows that the flood still lasts. */
	leaked = has_backlog ? 0 : (now - priority->at) * SHARE;
	priority->debt = fmin(DEBT_MAX_SECONDS, fmax(0, priority->debt + used - priority->used - leaked));
	priority->used = used;
	priority->at = now;
	if (!priority->is_lowered && priority->debt > BURST_SECONDS) {
		priority->is_lowered = !pthread_setschedparam(pthread_self(), SCHED_OTHER, &normal);
		counters->demotions += priority->is_lowered;
	} else if (priority->is_lowered && priority->debt <= 0) {
		/* This is refused if the program has given up its rights since the start. */
		counters->realtime = -pthread_setschedparam(pthread_self(), priority->policy, &priority->parameters);
		priority->is_limited = !counters->realtime;
		priority->is_lowered = false;
	}
}
