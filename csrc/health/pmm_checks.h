/* SPDX-License-Identifier: Apache-2.0
 *
 * The boundary between Python and the checks over plain TCP. cffi parses this file, as it does pmm_ipvs.h, and the rules are
 * the same: 0 (or a count) or a negative errno, fixed-width integers, addresses in network order. Times are seconds of
 * CLOCK_MONOTONIC.
 *
 * The caller orders a check, and may say which result it expects. For as long as that result comes, the check repeats by
 * itself. Any other result is news: the check then rests until its next order. What a result means is for the caller to decide.
 *
 * A check may send a message, and await a reply. Nothing here knows its protocol. Unless the reply has the texts that the
 * caller already knows, it is news whenever it grows, and the check goes on until the caller repeats or replaces it.
 */
#ifndef PMM_CHECKS_H
#define PMM_CHECKS_H

#include <stdint.h>

struct pmm_checks;

/* The outcome of a check is one of these, or the errno of connect(2). */
enum pmm_outcome {
	PMM_CONNECTED = 0,
	PMM_NO_ANSWER = -1,  /* within the order's timeout */
	PMM_ITSELF = -2,     /* the socket was connected to itself, so nothing listens */
	PMM_KNOWN = -3,      /* the reply has the order's texts. It comes only if the routine expects it. */
	PMM_ENDED = -4,      /* the server has closed the connection, or the reply has PMM_REPLY_MAX bytes */
	PMM_GOING_ON = -5,   /* more of the reply has come. A routine that expects this leaves each reply to the caller. */
	PMM_BROKEN = 32768,  /* added to the errno of send(2) or recv(2) */
	PMM_NOT_MADE = 65536 /* added to the errno of any other system call */
};

enum { PMM_REPLY_MAX = 131072 };

/* How much of the rest of a reply is read, for how long, and after which pause the connection is half closed. */
enum { PMM_REST_MAX = 2097152, PMM_REST_MILLISECONDS = 500, PMM_REST_PAUSE_MILLISECONDS = 50 };
/* A rest gets two pauses at first, and a millisecond more for so many bytes. */
enum { PMM_REST_BYTES_PER_MILLISECOND = 1000 };

/* The result that is no news, and how the check repeats after it. */
struct pmm_routine {
	double interval; /* from the end of a check to the start of the next; 0 if every result is news */
	double jitter;   /* as a fraction of the interval */
	double took_min, took_max;
	double delay_max; /* a later start is news */
	int32_t outcome;
	uint32_t counter; /* an index into pmm_checks_counters.repeats */
	uint32_t limit;   /* after so many of these results, the next one is news too; 0 for no limit */
};

/* What a check does once it is connected. All zero if it only connects. */
struct pmm_dialogue {
	const char *texts;     /* these three in a row, which are copied: */
	uint32_t message_size; /* what to send */
	uint32_t start_size;   /* what the usual reply starts with */
	uint32_t part_size;    /* what it contains */
	uint8_t awaits_reply;
	uint8_t acknowledges_at_once; /* otherwise it saves packets by holding its acknowledgements back */
	uint8_t reads_the_rest;       /* whether the server may finish its reply after the check has ended */

	double place;   /* for how long the check holds a place; 0 if it needs none */
	double tick;    /* it starts at a multiple of this, together with others; 0 for the tick of checks that only connect */
	uint8_t resets; /* whether it answers with a reset once the server has closed the connection */
};

/* Replaces the check with this id, whether it waits, runs or has news that is not yet taken. */
struct pmm_order {
	uint32_t id;   /* the caller keeps these small, because they index an array */
	uint16_t port; /* in host order; 0 only removes the check */
	uint8_t is_ipv6;
	uint8_t is_half_open; /* the handshake ends with a reset */
	uint8_t address[16];
	uint8_t was_silent; /* its last run had no answer, so it is likely to hold its descriptor for long */
	double due;
	double timeout;
	struct pmm_routine routine;
	struct pmm_dialogue dialogue;
};

struct pmm_result {
	uint32_t id;
	int32_t outcome;
	double delay; /* how long after its time the check started */
	double took;
	double ended;
	uint32_t counted; /* the expected results before this one, if the routine has a limit */
	uint32_t reply_size;
	double replied; /* how long the check had taken when the reply last grew or ended */
};

struct pmm_progress {
	double repeated;      /* when the check last ended as expected; 0 if it has not since its order */
	double took;          /* how long that run took */
	double waiting_since; /* 0 unless it is due and has not started */
};

struct pmm_checks_counters {
	uint64_t repeats[3];
	uint32_t running;
	uint32_t waiting; /* for a descriptor or a place */
};

/* With `has_thread`, a thread makes the checks in the network namespace of the caller. Otherwise pmm_checks_advance does. */
int pmm_checks_new(struct pmm_checks **out, int has_thread, uint32_t seed);
void pmm_checks_free(struct pmm_checks *checks);
/* Readable while there is news or, without a thread, while there is an answer for pmm_checks_advance. */
int pmm_checks_descriptor(struct pmm_checks *checks);
/* From now on, `descriptors` checks may run at once, and `places` checks may hold a place. */
int pmm_checks_order(struct pmm_checks *checks, const struct pmm_order *orders, uint32_t count, uint32_t descriptors,
		     uint32_t places);
/* Lets these checks follow their routine, because the caller has found that their replies change nothing. */
void pmm_checks_repeat(struct pmm_checks *checks, const uint32_t *ids, uint32_t count);
/* Does all that can be done without waiting. Returns when to call it again, which may be INFINITY. */
double pmm_checks_advance(struct pmm_checks *checks);
/* Takes the oldest news, and returns how many results that were. `replies` gets their replies in a row, and has room for
 * PMM_REPLY_MAX bytes. */
int pmm_checks_take(struct pmm_checks *checks, struct pmm_result *results, uint32_t room, char *replies);
/* Fills `progress` for `count` ids in a row. */
void pmm_checks_progress(struct pmm_checks *checks, uint32_t first_id, uint32_t count, struct pmm_progress *progress);
void pmm_checks_count(struct pmm_checks *checks, struct pmm_checks_counters *counters);

#endif
