/* SPDX-License-Identifier: Apache-2.0
 * The failure detector: a port of failure_detector.py, which explains the rules. One suite checks that both agree.
 * No clock, no lock, no socket: the time is an argument. */
#include "pmm_pulse_internal.h"

#include <math.h>

enum {
	SENT_REMEMBERED = 8,
	SELF_DOUBT_MIN = 3,
	LATE_HELPERS = 2, /* all neighbours of a dead node doubt it at once */
	HELD_MAX = 65535,
	NUMBERS = 65535,
	HELPERS_MAX = 32,
	ASKERS_MAX = 32,
	WATCHES_MAX = 256 /* a view has 32 at most */
};

static const double HELD_UNIT = 1e-4;

struct sent {
	uint16_t number;
	double at;
};

struct asker {
	struct pmm_endpoint at;
	uint64_t number;
};

struct watch {
	uint8_t node[PMM_NODE_SIZE];
	struct pmm_endpoint at;
	double interval;
	double round;    /* as its last heartbeat stated; 0 if either end takes no turns */
	double turn_at;  /* when its last heartbeat came, or should have come */
	double heard_at; /* directly or by a helper */
	double heard_directly_at;
	double beat_at;          /* when the next heartbeat is due */
	double confirming_until; /* 0: nothing is being confirmed */
	double their_number_at;
	double *trips; /* a window of round trips; the last one is before `trip` */
	uint32_t trip_count, trip;
	double timeout; /* cached from `trips`; negative when stale */
	struct sent sent[SENT_REMEMBERED];
	uint32_t sent_next;
	uint16_t number, their_number;
	uint64_t probe;
	bool reprobe, extended, unsure;
	bool overdue;    /* this confirmation began at our own deadline */
	bool precaution; /* it began only because another neighbour is silent */
	bool probing;    /* a probe is to be sent just now */
	bool silent;     /* PMM_SILENT was reported */
	struct pmm_endpoint helpers[HELPERS_MAX];
	uint32_t helper_count, helper, helper_end; /* those from `helper` on are still to be asked */
	struct asker askers[ASKERS_MAX];
	uint32_t asker_count;
};

struct pmm_detector {
	struct pmm_options options;
	struct watch *watches[WATCHES_MAX];
	uint32_t count;
	uint64_t probe, random;
	uint32_t health;
	double health_at;
	double rounds_from;
	uint64_t confirmations, false_alarms;
	/* Pending replies to indirect probes whose target has been heard since. */
	struct pmm_output answers[ASKERS_MAX * 4];
	uint32_t answer_count;
};

int pmm_detector_new(struct pmm_detector **out, const struct pmm_options *options, uint64_t seed)
{
	struct pmm_detector *d;

	if (options->window < 1 || options->window > 1000 || options->helpers > HELPERS_MAX)
		return -EINVAL;
	d = calloc(1, sizeof(*d));
	if (!d)
		return -ENOMEM;
	d->options = *options;
	d->random = seed | 1; /* the generator below stays at zero */
	*out = d;
	return 0;
}

static void free_watch(struct watch *w)
{
	free(w->trips);
	free(w);
}

void pmm_detector_free(struct pmm_detector *d)
{
	if (!d)
		return;
	while (d->count)
		free_watch(d->watches[--d->count]);
	free(d);
}

static bool is_confirming(const struct watch *w)
{
	return w->confirming_until > 0;
}

static bool takes_turns(const struct watch *w)
{
	return w->round > w->interval;
}

static struct watch *find(struct pmm_detector *d, const uint8_t *node)
{
	uint32_t i;

	for (i = 0; i < d->count; i++)
		if (!memcmp(d->watches[i]->node, node, PMM_NODE_SIZE))
			return d->watches[i];
	return NULL;
}

/* From 0 to 1, for jitter alone (xorshift64*). */
static double draw(struct pmm_detector *d)
{
	d->random ^= d->random >> 12;
	d->random ^= d->random << 25;
	d->random ^= d->random >> 27;
	return (double)(d->random * 0x2545f4914f6cdd1dull >> 11) / 9007199254740992.0;
}

/* -- timeouts --------------------------------------------------------------------------------------------------------- */

static uint32_t health(const struct pmm_detector *d, double now)
{
	double recovered = floor(now - d->health_at); /* a point a second */

	return recovered >= d->health ? 0 : d->health - (recovered > 0 ? (uint32_t)recovered : 0);
}

static void trouble(struct pmm_detector *d, double now)
{
	uint32_t score = health(d, now) + 1;

	d->health = score < d->options.health_max ? score : d->options.health_max;
	d->health_at = now;
}

static double answer_timeout(const struct pmm_detector *d, struct watch *w)
{
	double mean = 0, square = 0, timeout;
	uint32_t i;

	if (!w->trip_count)
		return sqrt(d->options.timeout_min * d->options.timeout_max);
	if (w->timeout >= 0)
		return w->timeout;
	for (i = 0; i < w->trip_count; i++)
		mean += w->trips[i];
	mean /= w->trip_count;
	for (i = 0; i < w->trip_count; i++)
		square += (w->trips[i] - mean) * (w->trips[i] - mean);
	timeout = mean + 4 * sqrt(square / w->trip_count);
	return w->timeout = fmin(d->options.timeout_max, fmax(d->options.timeout_min, timeout));
}

static double timeout(const struct pmm_detector *d, struct watch *w, double now)
{
	return fmin(d->options.timeout_stretched_max, answer_timeout(d, w) * (1 + health(d, now)));
}

static double deadline(const struct pmm_detector *d, struct watch *w, double now)
{
	if (w->silent)
		return INFINITY;
	if (!is_confirming(w))
		return w->turn_at + fmax(w->interval, w->round) + w->interval * d->options.jitter + timeout(d, w, now);
	return w->reprobe ? w->confirming_until - timeout(d, w, w->confirming_until) / 2 : w->confirming_until;
}

/* -- adding and removing neighbours ----------------------------------------------------------------------------------- */

int pmm_detector_watch(struct pmm_detector *d, const uint8_t *node, const struct pmm_endpoint *at, double interval, double now)
{
	struct watch *w;

	pmm_detector_unwatch(d, node);
	if (d->count == WATCHES_MAX)
		return -ENOSPC;
	w = calloc(1, sizeof(*w));
	if (!w)
		return -ENOMEM;
	w->trips = malloc(d->options.window * sizeof(*w->trips));
	if (!w->trips) {
		free(w);
		return -ENOMEM;
	}
	memcpy(w->node, node, PMM_NODE_SIZE);
	w->at = *at;
	w->interval = interval;
	w->heard_at = w->heard_directly_at = w->their_number_at = w->turn_at = w->beat_at = now;
	w->timeout = -1;
	w->unsure = true; /* it may not know us as a neighbour yet */
	if (!d->count)
		d->rounds_from = now;
	d->watches[d->count++] = w;
	return 0;
}

void pmm_detector_beat_at(struct pmm_detector *d, const uint8_t *node, double at)
{
	struct watch *w = find(d, node);

	if (w)
		w->beat_at = at;
}

/* Update a neighbour's endpoint after a move or a new epoch. Other nodes are ignored. */
void pmm_detector_move(struct pmm_detector *d, const uint8_t *node, const struct pmm_endpoint *at)
{
	struct watch *w = find(d, node);

	if (w)
		w->at = *at;
}

void pmm_detector_unwatch(struct pmm_detector *d, const uint8_t *node)
{
	uint32_t i;

	for (i = 0; i < d->count; i++) {
		if (memcmp(d->watches[i]->node, node, PMM_NODE_SIZE))
			continue;
		free_watch(d->watches[i]);
		memmove(d->watches + i, d->watches + i + 1, (--d->count - i) * sizeof(*d->watches));
		return;
	}
}

void pmm_detector_helpers(struct pmm_detector *d, const uint8_t *node, const struct pmm_endpoint *helpers, uint32_t count)
{
	struct watch *w = find(d, node);

	if (!w)
		return;
	w->helper_count = count < HELPERS_MAX ? count : HELPERS_MAX;
	if (count)
		memcpy(w->helpers, helpers, w->helper_count * sizeof(*helpers));
	w->helper = w->helper_end = 0;
}

/* -- input ------------------------------------------------------------------------------------------------------------ */

static void clear(struct pmm_detector *d, struct watch *w)
{
	if (!is_confirming(w))
		return;
	w->confirming_until = 0;
	w->probing = false;
	w->helper = w->helper_end = 0;
	d->false_alarms += !w->precaution;
}

static void answer(struct pmm_detector *d, const struct watch *w, const struct pmm_endpoint *to, uint64_t number)
{
	struct pmm_output *output;

	if (d->answer_count == sizeof(d->answers) / sizeof(*d->answers))
		return; /* the requester has other helpers */
	output = &d->answers[d->answer_count++];
	*output = (struct pmm_output){ .kind = PMM_INDIRECT_REPLY, .identify = 1, .to = *to, .number = number };
	memcpy(output->node, w->node, PMM_NODE_SIZE);
}

static void note_alive(struct watch *w, double now)
{
	w->heard_at = now;
	if (takes_turns(w)) /* whole rounds only, so that the deadlines of its neighbours stay apart */
		w->turn_at += w->round * floor((now - w->turn_at) / w->round);
	else
		w->turn_at = now;
}

static void heard(struct pmm_detector *d, struct watch *w, double now)
{
	w->heard_directly_at = now;
	note_alive(w, now);
	w->silent = false;
	clear(d, w);
	while (w->asker_count) {
		w->asker_count--;
		answer(d, w, &w->askers[w->asker_count].at, w->askers[w->asker_count].number);
	}
}

void pmm_detector_heard(struct pmm_detector *d, const uint8_t *node, double now)
{
	struct watch *w = find(d, node);

	if (w)
		heard(d, w, now);
}

/* Measure the round trip, if the echo is of a heartbeat that we remember: nothing a peer invents gets in. */
static void measure(struct pmm_detector *d, struct watch *w, uint16_t number, uint16_t held_units, double now)
{
	uint32_t i;

	if (!number || held_units == HELD_MAX)
		return;
	for (i = 0; i < SENT_REMEMBERED; i++) {
		if (w->sent[i].number != number)
			continue;
		w->trips[w->trip] = fmax(0, now - w->sent[i].at - held_units * HELD_UNIT);
		w->trip = (w->trip + 1) % d->options.window;
		w->trip_count += w->trip_count < d->options.window;
		w->timeout = -1;
		w->sent[i].number = 0;
		return;
	}
}

void pmm_detector_heartbeat(struct pmm_detector *d, const uint8_t *node, uint16_t number, uint16_t echo, uint16_t held,
			    uint16_t round_ms, double now)
{
	struct watch *w = find(d, node);

	if (!w)
		return;
	heard(d, w, now);
	w->unsure = false;
	w->their_number = number;
	w->their_number_at = w->turn_at = now;
	w->round = d->options.turn > 0 ? round_ms / 1000.0 : 0;
	measure(d, w, echo, held, now);
}

bool pmm_detector_is_silent(struct pmm_detector *d, const uint8_t *node)
{
	const struct watch *w = find(d, node);

	return w && w->silent;
}

void pmm_detector_heard_indirectly(struct pmm_detector *d, const uint8_t *node, uint64_t number, double now)
{
	struct watch *w = find(d, node);

	if (w && is_confirming(w) && w->probe == number) {
		note_alive(w, now);
		w->silent = false;
		clear(d, w);
	}
}

static uint32_t helpers_of(const struct pmm_detector *d, const struct watch *w)
{
	return d->options.helpers < w->helper_count ? d->options.helpers : w->helper_count;
}

static void begin_confirmation(struct pmm_detector *d, struct watch *w, bool is_shared, double now)
{
	w->probe = ++d->probe;
	d->confirmations++;
	w->confirming_until = now + timeout(d, w, now);
	w->reprobe = w->probing = w->unsure = true;
	w->extended = false;
	w->overdue = is_shared;
	w->precaution = false;
	w->helper = 0;
	w->helper_end = is_shared ? helpers_of(d, w) : 0;
}

void pmm_detector_suspect(struct pmm_detector *d, const uint8_t *node, double now)
{
	struct watch *w = find(d, node);

	if (w && !is_confirming(w) && now - w->heard_directly_at >= d->options.timeout_min)
		begin_confirmation(d, w, false, now);
}

void pmm_detector_asked(struct pmm_detector *d, const uint8_t *node, uint64_t number, const struct pmm_endpoint *by, double now)
{
	struct watch *w = find(d, node);

	if (!w)
		return;
	if (now - w->heard_directly_at < d->options.timeout_min) {
		answer(d, w, by, number);
		return;
	}
	if (w->asker_count < ASKERS_MAX)
		w->askers[w->asker_count++] = (struct asker){ *by, number };
	pmm_detector_suspect(d, node, now);
}

void pmm_detector_introduce(struct pmm_detector *d)
{
	uint32_t i;

	for (i = 0; i < d->count; i++)
		d->watches[i]->unsure = true;
}

void pmm_detector_forgive(struct pmm_detector *d, double seconds, double now)
{
	uint32_t i;

	trouble(d, now);
	for (i = 0; i < d->count; i++) {
		struct watch *w = d->watches[i];

		w->heard_at = fmin(now, w->heard_at + seconds);
		w->turn_at = fmin(now, w->turn_at + seconds);
		w->heard_directly_at = fmin(now, w->heard_directly_at + seconds);
		if (w->silent) { /* reported but not yet acted on: start over */
			w->silent = false;
			w->confirming_until = 0;
		} else if (is_confirming(w)) {
			w->confirming_until += seconds;
		}
		w->unsure |= seconds > w->interval;
		memset(w->sent, 0, sizeof(w->sent));
	}
}

/* -- output ----------------------------------------------------------------------------------------------------------- */

double pmm_detector_next(struct pmm_detector *d, double now)
{
	double next = INFINITY;
	uint32_t i;

	if (d->answer_count)
		return now;
	for (i = 0; i < d->count; i++) {
		struct watch *w = d->watches[i];

		if (w->probing || w->helper < w->helper_end)
			return now;
		next = fmin(next, fmin(w->beat_at, deadline(d, w, now)));
	}
	return next;
}

static double next_turn(const struct pmm_detector *d, const struct watch *w, double seconds, double sent_at)
{
	/* A heartbeat that the jitter made early has used its turn. */
	double first, after = sent_at + d->options.interval * d->options.jitter / 2 + 1e-4;
	uint32_t place = 0;

	while (d->watches[place] != w)
		place++;
	first = d->rounds_from + seconds * place / d->count;
	return first + seconds * ceil((after - first) / seconds);
}

static void beat(struct pmm_detector *d, struct watch *w, double now, struct pmm_output *out)
{
	double interval = d->options.interval, held = (now - w->their_number_at) / HELD_UNIT;
	double jitter = interval * d->options.jitter * (2 * draw(d) - 1);
	double seconds = w->round > 0 ? fmax(interval, fmin(d->options.turn * d->count, d->options.round_max)) : interval;

	w->number = w->number % NUMBERS + 1;
	w->sent[w->sent_next] = (struct sent){ w->number, now };
	w->sent_next = (w->sent_next + 1) % SENT_REMEMBERED;
	out->kind = PMM_HEARTBEAT;
	out->identify = w->unsure;
	out->number = w->number;
	out->echo = w->their_number;
	out->held = held >= HELD_MAX ? HELD_MAX : held > 0 ? (uint16_t)held : 0;
	if (d->options.turn > 0 && (w->round > 0 || w->unsure))
		out->round_ms = (uint16_t)lround(seconds * 1000);
	if (seconds > interval)
		w->beat_at = next_turn(d, w, seconds, fmax(w->beat_at, now)) + jitter / 2;
	else /* planned from when this one was due, or the period would drift */
		w->beat_at = fmax(w->beat_at, now - interval) + interval + jitter;
}

/* Find out now, and not in the course of a round, whether the network has split or this node is cut off. */
static void suspect_the_others(struct pmm_detector *d, double now)
{
	uint32_t i;

	for (i = 0; i < d->count; i++) {
		struct watch *w = d->watches[i];

		if (takes_turns(w) && !is_confirming(w) && !w->silent) {
			pmm_detector_suspect(d, w->node, now);
			w->precaution = true;
		}
	}
}

/* Whether more than half of the neighbours, and at least three, are overdue at once, which suggests a local fault. */
static bool doubts_itself(const struct pmm_detector *d)
{
	uint32_t i, doubtful = 0;

	for (i = 0; i < d->count; i++)
		doubtful += is_confirming(d->watches[i]);
	return doubtful >= SELF_DOUBT_MIN && 2 * doubtful > d->count;
}

/* Handle a neighbour's expired deadline. Returns whether `out` has an event. */
static bool on_deadline(struct pmm_detector *d, struct watch *w, double now, struct pmm_output *out)
{
	if (!is_confirming(w)) {
		if (now - w->heard_directly_at > fmax(d->options.direct_failure, 2 * fmax(w->interval, w->round))) {
			w->silent = true;
			*out = (struct pmm_output){ .kind = PMM_SILENT, .number = 1 };
			return true;
		}
		begin_confirmation(d, w, true, now);
		return false;
	}
	if (w->reprobe) {
		w->reprobe = false;
		w->probing = true;
		if (w->overdue)
			suspect_the_others(d, now);
		if (!w->helper_end) /* a second-hand suspicion has asked no helpers yet */
			w->helper_end = helpers_of(d, w) < LATE_HELPERS ? helpers_of(d, w) : LATE_HELPERS;
		return false;
	}
	if (!w->extended && doubts_itself(d)) {
		if (!w->precaution) /* those are all one incident, which the first neighbour has counted */
			trouble(d, now);
		w->extended = w->probing = true;
		w->confirming_until = now + 2 * timeout(d, w, now);
		return false;
	}
	w->silent = true;
	*out = (struct pmm_output){ .kind = PMM_SILENT };
	return true;
}

static bool poll_watch(struct pmm_detector *d, struct watch *w, double now, struct pmm_output *out)
{
	*out = (struct pmm_output){ .identify = 1, .to = w->at };
	if (w->probing) {
		w->probing = false;
		out->kind = PMM_PROBE;
		out->number = w->probe;
		return true;
	}
	if (w->helper < w->helper_end) {
		out->kind = PMM_INDIRECT_PROBE;
		out->number = w->probe;
		out->to = w->helpers[w->helper++];
		return true;
	}
	return deadline(d, w, now) <= now && (on_deadline(d, w, now, out) || poll_watch(d, w, now, out));
}

int pmm_detector_poll(struct pmm_detector *d, double now, struct pmm_output *out)
{
	uint32_t i;

	if (d->answer_count) {
		*out = d->answers[--d->answer_count];
		return 1;
	}
	for (i = 0; i < d->count; i++) { /* heartbeats first: a deadline can change what the others' heartbeats say */
		struct watch *w = d->watches[i];

		if (w->beat_at <= now + d->options.slack) {
			*out = (struct pmm_output){ .to = w->at };
			memcpy(out->node, w->node, PMM_NODE_SIZE);
			beat(d, w, now, out);
			return 1;
		}
	}
	for (i = 0; i < d->count; i++) {
		if (poll_watch(d, d->watches[i], now, out)) {
			memcpy(out->node, d->watches[i]->node, PMM_NODE_SIZE);
			return 1;
		}
	}
	return 0;
}

static int doubts(const struct watch *w)
{
	return (w->unsure ? 1 : 0) | (is_confirming(w) && !w->reprobe ? 2 : 0);
}

int pmm_detector_doubts(struct pmm_detector *d, const uint8_t *node)
{
	const struct watch *w = find(d, node);

	return w ? doubts(w) : -ENOENT;
}

bool pmm_detector_endpoint(struct pmm_detector *d, const uint8_t *node, struct pmm_endpoint *at)
{
	const struct watch *w = find(d, node);

	if (w)
		*at = w->at;
	return w != NULL;
}

void pmm_detector_count(const struct pmm_detector *d, double now, struct pmm_pulse_counters *out)
{
	out->health = health(d, now);
	out->confirmations = d->confirmations;
	out->false_alarms = d->false_alarms;
}

uint32_t pmm_detector_watched(struct pmm_detector *d, double now, struct pmm_watched *out, uint32_t room)
{
	uint32_t i;

	for (i = 0; i < d->count && i < room; i++) {
		struct watch *w = d->watches[i];

		memcpy(out[i].node, w->node, PMM_NODE_SIZE);
		out[i].unsure = w->unsure;
		out[i].doubtful = doubts(w) > 1;
		out[i].silence = now - w->heard_at;
		out[i].round_trip = w->trip_count ? w->trips[(w->trip + d->options.window - 1) % d->options.window] : -1;
		out[i].timeout = timeout(d, w, now);
	}
	return i;
}
