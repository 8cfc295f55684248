/* SPDX-License-Identifier: Apache-2.0
 * The loop of the checks over plain TCP, its thread, and the calls from Python. */
#include "pmm_checks_internal.h"

#include <errno.h>
#include <math.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <time.h>

/* Checks start at multiples of a tick, since waking up costs more than a check does. */
static const double TICK_SECONDS = 0.05, SHORT_TICK_SECONDS = 0.005;
static const double SHORT_PAUSE_SECONDS = 0.4; /* below this, the longer tick would shorten a pause too much */
/* Replies that look as usual wait for others before the caller is woken: so long, and at most this part of their interval. */
static const double BATCH_SECONDS = 0.05, BATCH_FRACTION = 0.1;
enum {
	UNREAD_MAX = 16 << 20, /* no check starts while the replies that the caller has not taken have more bytes */
	STEP_MAX = 64,         /* the answers, and the timers, of one step. This bounds how long a caller waits for the lock. */
	IDS_MAX = 1 << 24,
	STACK_SIZE = 256 * 1024
};

struct pmm_checks {
	struct pmm_link link; /* in `everyone`. It comes first, so a link is also its checks. */
	pthread_mutex_t gate, lock;
	pthread_t thread;
	bool has_thread, is_stopping, lacks_room, is_ringing;
	int epoll, wake, bell; /* the last two are eventfds: for the thread, and for the caller */
	struct pmm_spare spare;
	struct pmm_agenda agenda;
	struct pmm_rests rests;
	struct pmm_check **by_id;
	uint32_t ids;
	struct pmm_link news;
	size_t unread;
	double ring_at;
	uint64_t repeats[3];
	unsigned seed;
};

static double clock_now(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return (double)now.tv_sec + (double)now.tv_nsec * 1e-9;
}

/* A mutex is not fair, and a busy thread would get it again and again. Whoever waits holds the gate, and so comes next. */
static void lock(struct pmm_checks *c)
{
	pthread_mutex_lock(&c->gate);
	pthread_mutex_lock(&c->lock);
	pthread_mutex_unlock(&c->gate);
}

static void unlock(struct pmm_checks *c)
{
	pthread_mutex_unlock(&c->lock);
}

/* -- the news ----------------------------------------------------------------------------------------------------------- */

/* The check must not be in the queue of its owner. */
static void withdraw_news(struct pmm_checks *c, struct pmm_check *check)
{
	pmm_link_remove(&check->link);
	c->unread -= check->unread;
	check->unread = 0;
}

static double patience(const struct pmm_check *check)
{
	bool is_going_on = check->result.outcome == PMM_GOING_ON;

	if (check->order.routine.outcome != PMM_GOING_ON)
		return 0;
	if (!is_going_on && !check->talk.has_texts)
		return 0;
	if (is_going_on && check->talk.has_texts && check->talk.size >= PMM_SHORT_REPLY)
		return 0; /* or the server would fill our memory with a large page meanwhile */
	return fmin(BATCH_SECONDS, check->order.routine.interval * BATCH_FRACTION);
}

static void announce(struct pmm_checks *c, struct pmm_check *check)
{
	c->unread += check->talk.size - check->unread;
	check->unread = check->talk.size;
	if (pmm_link_is_alone(&check->link))
		pmm_link_append(&c->news, &check->link);
	if (c->has_thread)
		c->ring_at = fmin(c->ring_at, check->result.ended + patience(check));
}

static void ring(struct pmm_checks *c)
{
	if (!c->is_ringing)
		eventfd_write(c->bell, 1);
	c->is_ringing = true;
	c->ring_at = INFINITY;
}

/* -- the loop ----------------------------------------------------------------------------------------------------------- */

/* The time is rounded down, so that a failure is never noticed later than the interval says. */
static void plan(struct pmm_checks *c, struct pmm_check *check, double due, double now)
{
	double tick = check->order.dialogue.tick > 0 ? check->order.dialogue.tick : TICK_SECONDS;

	if (due - now < SHORT_PAUSE_SECONDS)
		tick = SHORT_TICK_SECONDS;
	check->order.due = fmin(due, floor(due / tick) * tick);
	pmm_agenda_set_timer(&c->agenda, check, check->order.due);
}

static bool is_expected(const struct pmm_routine *routine, const struct pmm_result *result)
{
	if (routine->interval <= 0 || result->outcome != routine->outcome)
		return false;
	if (result->reply_size && result->outcome != PMM_KNOWN)
		return false;
	if (routine->limit && result->counted == routine->limit)
		return false;
	if (result->delay > routine->delay_max)
		return false;
	return routine->took_min <= result->took && result->took <= routine->took_max;
}

static void note(struct pmm_check *check, int outcome, double now)
{
	check->result.id = check->order.id;
	check->result.outcome = outcome;
	check->result.delay = check->began - check->order.due;
	check->result.took = now - check->began;
	check->result.ended = now;
	check->result.reply_size = check->talk.size;
}

static void end_run(struct pmm_checks *c, struct pmm_check *check)
{
	if (check->order.dialogue.reads_the_rest && check->talk.size && !check->talk.is_closed_by_server)
		pmm_rests_adopt(&c->rests, check, clock_now());
	/* Closing is not enough: while a child that is about to call exec has a copy, epoll would go on reporting it. */
	if (check->events)
		epoll_ctl(c->epoll, EPOLL_CTL_DEL, check->socket, NULL);
	check->events = 0;
	pmm_agenda_stop_timer(&c->agenda, check);
	pmm_connect_end(check, &c->spare);
	pmm_agenda_release(&c->agenda, check);
}

static void repeat(struct pmm_checks *c, struct pmm_check *check)
{
	const struct pmm_routine *routine = &check->order.routine;
	double took = check->talk.size ? check->result.replied : check->result.took;
	double ended = check->began + took, chance = 2.0 * rand_r(&c->seed) / RAND_MAX - 1;

	withdraw_news(c, check);
	pmm_connect_drop_reply(check);
	c->repeats[routine->counter]++;
	check->result.counted += routine->limit > 0;
	check->progress = (struct pmm_progress){ .repeated = ended, .took = took };
	plan(c, check, ended + routine->interval * (1 + routine->jitter * chance), ended);
}

static void conclude(struct pmm_checks *c, struct pmm_check *check, int outcome, double now)
{
	end_run(c, check);
	note(check, check->talk.is_known ? PMM_KNOWN : outcome, now);
	if (is_expected(&check->order.routine, &check->result))
		repeat(c, check);
	else
		announce(c, check);
}

static int keep_waiting(struct pmm_checks *c, struct pmm_check *check, double now)
{
	bool has_sent = check->talk.is_connected && check->talk.sent == check->order.dialogue.message_size;
	struct epoll_event event = { .events = has_sent ? EPOLLIN : EPOLLOUT, .data.u64 = (uintptr_t)check };
	double place_until = check->began + check->order.dialogue.place;

	if (event.events != check->events &&
	    epoll_ctl(c->epoll, check->events ? EPOLL_CTL_MOD : EPOLL_CTL_ADD, check->socket, &event))
		return -1;
	check->events = event.events;
	if (now >= place_until || check->talk.has_texts)
		pmm_agenda_give_up_place(&c->agenda, check);
	pmm_agenda_set_timer(&c->agenda, check, check->has_place ? fmin(place_until, check->deadline) : check->deadline);
	return 0;
}

/* Follows what the socket of a running check has said. An answer that is there counts, however late it is read. */
static void proceed(struct pmm_checks *c, struct pmm_check *check, int outcome)
{
	double now = clock_now();

	if (outcome == PMM_GOING_ON || outcome == PMM_ENDED)
		check->result.replied = now - check->began;
	if (check->talk.is_known || (outcome != EALREADY && outcome != PMM_GOING_ON)) {
		conclude(c, check, outcome, now);
	} else if (now >= check->deadline) {
		conclude(c, check, PMM_NO_ANSWER, now);
	} else if (keep_waiting(c, check, now)) {
		conclude(c, check, PMM_NOT_MADE + errno, now);
	} else if (outcome == PMM_GOING_ON) {
		note(check, outcome, now);
		announce(c, check);
	}
}

static void start(struct pmm_checks *c, struct pmm_check *check, double now)
{
	check->progress.waiting_since = 0;
	check->began = now;
	check->deadline = now + check->order.timeout;
	proceed(c, check, pmm_connect_begin(check, &c->spare));
}

/* Does a little of the work, and returns when there is more; 0 for at once. It starts only one check, and only after it has
 * ended all that it can. Otherwise the starts of a batch would count as the time of an answer, or make a timeout look like a
 * stall. */
static double step(struct pmm_checks *c)
{
	struct pmm_agenda *agenda = &c->agenda;
	struct epoll_event events[STEP_MAX];
	struct pmm_check *check;
	int count = agenda->running ? epoll_wait(c->epoll, events, STEP_MAX, 0) : 0;
	double now, due;

	for (int i = 0; i < count; i++) {
		if (events[i].data.u64 & PMM_IS_REST) {
			pmm_rests_read(&c->rests, events[i].data.u64, clock_now());
			continue;
		}
		check = (struct pmm_check *)(uintptr_t)events[i].data.u64;
		proceed(c, check, pmm_connect_outcome(check));
	}
	now = clock_now();
	if (c->ring_at <= now)
		ring(c);
	if (count == STEP_MAX)
		return 0;
	for (int i = 0; pmm_rests_due(&c->rests) <= now; i++) {
		if (i == STEP_MAX)
			return 0;
		pmm_rests_look(&c->rests, now);
	}
	for (int i = 0; agenda->timer_count && agenda->timers[1].at <= now; i++) {
		if (i == STEP_MAX)
			return 0;
		check = agenda->timers[1].check;
		if (check->socket >= 0) {
			proceed(c, check, pmm_connect_outcome(check));
			continue;
		}
		pmm_agenda_stop_timer(agenda, check);
		check->progress.waiting_since = now;
		pmm_agenda_enqueue(agenda, check);
	}
	check = c->unread > UNREAD_MAX ? NULL : pmm_agenda_take(agenda);
	if (check) {
		start(c, check, clock_now());
		return 0;
	}
	c->lacks_room = agenda->waiting > 0 && c->unread <= UNREAD_MAX;
	pmm_close(&c->spare.socket);
	due = fmin(c->ring_at, pmm_rests_due(&c->rests));
	return agenda->timer_count ? fmin(agenda->timers[1].at, due) : due;
}

/* Returns NAN once the thread must end. */
double pmm_checks_advance(struct pmm_checks *c)
{
	double due = 0;

	while (due == 0) {
		lock(c);
		due = c->is_stopping ? NAN : step(c);
		unlock(c);
	}
	return due;
}

static void *run(void *argument)
{
	struct pmm_checks *c = argument;
	struct pollfd waits[] = { { .fd = c->wake, .events = POLLIN }, { .fd = c->epoll, .events = POLLIN } };
	eventfd_t ignored;

	pthread_setname_np(pthread_self(), "pmm-checks");
	for (double due; !isnan(due = pmm_checks_advance(c));) {
		int milliseconds = isinf(due) ? -1 : (int)fmax(0, ceil((due - clock_now()) * 1000));

		if (poll(waits, 2, milliseconds) > 0 && waits[0].revents)
			eventfd_read(c->wake, &ignored);
	}
	return NULL;
}

/* -- forks: a child that never calls exec must not keep our connections open ---------------------------------------------- */

static pthread_mutex_t everyone_lock = PTHREAD_MUTEX_INITIALIZER;
static struct pmm_link everyone = { &everyone, &everyone };

static void close_all(struct pmm_checks *c)
{
	for (uint32_t id = 0; id < c->ids; id++)
		if (c->by_id[id])
			pmm_close(&c->by_id[id]->socket);
	pmm_rests_close(&c->rests);
	pmm_close(&c->spare.socket);
	pmm_close(&c->epoll);
	pmm_close(&c->wake);
	pmm_close(&c->bell);
}

static void before_fork(void)
{
	pthread_mutex_lock(&everyone_lock);
	for (struct pmm_link *link = everyone.next; link != &everyone; link = link->next) {
		pthread_mutex_lock(&((struct pmm_checks *)link)->gate);
		pthread_mutex_lock(&((struct pmm_checks *)link)->lock);
	}
}

static void after_fork(void)
{
	for (struct pmm_link *link = everyone.next; link != &everyone; link = link->next) {
		pthread_mutex_unlock(&((struct pmm_checks *)link)->lock);
		pthread_mutex_unlock(&((struct pmm_checks *)link)->gate);
	}
	pthread_mutex_unlock(&everyone_lock);
}

static void after_fork_in_child(void)
{
	for (struct pmm_link *link = everyone.next; link != &everyone; link = link->next) {
		struct pmm_checks *c = (struct pmm_checks *)link;

		close_all(c);
		c->has_thread = false;
		c->is_stopping = true;
	}
	after_fork();
}

__attribute__((constructor)) static void follow_forks(void)
{
	pthread_atfork(before_fork, after_fork, after_fork_in_child);
}

/* -- calls from Python -------------------------------------------------------------------------------------------------- */

static int start_thread(struct pmm_checks *c)
{
	pthread_attr_t attributes;
	sigset_t all, before;
	int error;

	if ((c->wake = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)) < 0)
		return -errno;
	if ((c->bell = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)) < 0)
		return -errno;
	pthread_attr_init(&attributes);
	pthread_attr_setstacksize(&attributes, STACK_SIZE);
	sigfillset(&all); /* the program's signals are for its own threads */
	pthread_sigmask(SIG_SETMASK, &all, &before);
	error = pthread_create(&c->thread, &attributes, run, c);
	pthread_sigmask(SIG_SETMASK, &before, NULL);
	pthread_attr_destroy(&attributes);
	c->has_thread = !error;
	return -error;
}

int pmm_checks_new(struct pmm_checks **out, int has_thread, uint32_t seed)
{
	struct pmm_checks *c = malloc(sizeof(*c));
	int error;

	if (!c)
		return -ENOMEM;
	*c = (struct pmm_checks){ .wake = -1, .bell = -1, .spare.socket = -1, .ring_at = INFINITY, .seed = seed };
	pthread_mutex_init(&c->gate, NULL);
	pthread_mutex_init(&c->lock, NULL);
	pmm_link_init(&c->news);
	pmm_agenda_init(&c->agenda);
	pmm_link_init(&c->rests.all);
	c->rests.agenda = &c->agenda;
	pthread_mutex_lock(&everyone_lock);
	pmm_link_append(&everyone, &c->link);
	c->rests.epoll = c->epoll = epoll_create1(EPOLL_CLOEXEC);
	error = c->epoll < 0 ? -errno : 0;
	if (!error && has_thread)
		error = start_thread(c);
	pthread_mutex_unlock(&everyone_lock);
	if (error)
		pmm_checks_free(c);
	else
		*out = c;
	return error;
}

static void forget(struct pmm_checks *c, uint32_t id)
{
	struct pmm_check *check = id < c->ids ? c->by_id[id] : NULL;

	if (!check)
		return;
	if (check->socket >= 0) {
		end_run(c, check);
		pmm_close(&c->spare.socket);
	}
	c->unread -= check->unread;
	pmm_agenda_remove(&c->agenda, check);
	pmm_connect_drop_reply(check);
	c->by_id[id] = NULL;
	free(check);
}

void pmm_checks_free(struct pmm_checks *c)
{
	lock(c);
	c->is_stopping = true;
	unlock(c);
	if (c->has_thread) {
		eventfd_write(c->wake, 1);
		pthread_join(c->thread, NULL);
	}
	pthread_mutex_lock(&everyone_lock);
	for (uint32_t id = 0; id < c->ids; id++)
		forget(c, id);
	close_all(c);
	pmm_link_remove(&c->link);
	pthread_mutex_unlock(&everyone_lock);
	pthread_mutex_destroy(&c->gate);
	pthread_mutex_destroy(&c->lock);
	free(c->agenda.timers);
	free(c->by_id);
	free(c);
}

int pmm_checks_descriptor(struct pmm_checks *c)
{
	return c->has_thread ? c->bell : c->epoll;
}

static int make_room(struct pmm_checks *c, uint32_t id)
{
	uint32_t ids = 2 * id + 1;
	void *grown;

	if (id < c->ids)
		return 0;
	if (!(grown = realloc(c->agenda.timers, (ids + 1) * sizeof(*c->agenda.timers))))
		return -ENOMEM;
	c->agenda.timers = grown;
	if (!(grown = realloc(c->by_id, ids * sizeof(*c->by_id))))
		return -ENOMEM;
	c->by_id = grown;
	memset(c->by_id + c->ids, 0, (ids - c->ids) * sizeof(*c->by_id));
	c->ids = ids;
	return 0;
}

static int follow(struct pmm_checks *c, const struct pmm_order *order, double now)
{
	const struct pmm_dialogue *dialogue = &order->dialogue;
	size_t texts_size = (size_t)dialogue->message_size + dialogue->start_size + dialogue->part_size;
	struct pmm_check *check;

	if (order->id >= IDS_MAX || order->was_silent > 1)
		return -EINVAL;
	if (order->routine.counter >= sizeof(c->repeats) / sizeof(c->repeats[0]))
		return -EINVAL;
	forget(c, order->id);
	if (!order->port)
		return 0;
	if (make_room(c, order->id) || !(check = malloc(sizeof(*check) + texts_size)))
		return -ENOMEM;
	*check = (struct pmm_check){ .order = *order, .socket = -1 };
	if (texts_size)
		memcpy(check->texts, dialogue->texts, texts_size);
	pmm_link_init(&check->link);
	if (pmm_agenda_add(&c->agenda, check)) {
		free(check);
		return -ENOMEM;
	}
	c->by_id[order->id] = check;
	plan(c, check, order->due, now);
	return 0;
}

int pmm_checks_order(struct pmm_checks *c, const struct pmm_order *orders, uint32_t count, uint32_t descriptors,
		     uint32_t places)
{
	double now = clock_now();
	int error = 0;

	lock(c);
	c->agenda.descriptors = descriptors;
	c->agenda.places = places;
	for (uint32_t i = 0; i < count && !error; i++)
		error = follow(c, &orders[i], now);
	unlock(c);
	if (c->has_thread)
		eventfd_write(c->wake, 1);
	return error;
}

void pmm_checks_repeat(struct pmm_checks *c, const uint32_t *ids, uint32_t count)
{
	lock(c);
	for (uint32_t i = 0; i < count; i++) {
		struct pmm_check *check = ids[i] < c->ids ? c->by_id[ids[i]] : NULL;

		if (!check || !check->talk.size)
			continue;
		if (check->socket >= 0)
			end_run(c, check);
		repeat(c, check);
	}
	unlock(c);
	if (c->has_thread)
		eventfd_write(c->wake, 1);
}

int pmm_checks_take(struct pmm_checks *c, struct pmm_result *results, uint32_t room, char *replies)
{
	uint32_t count = 0, used = 0;
	eventfd_t ignored;

	lock(c);
	if (c->has_thread && c->unread > UNREAD_MAX)
		eventfd_write(c->wake, 1);
	for (; count < room && !pmm_link_is_alone(&c->news); count++) {
		struct pmm_check *check = (struct pmm_check *)c->news.next;

		if (used + check->unread > PMM_REPLY_MAX)
			break;
		if (check->unread)
			memcpy(replies + used, check->talk.reply, check->unread);
		used += check->unread;
		results[count] = check->result;
		withdraw_news(c, check);
	}
	if (pmm_link_is_alone(&c->news)) {
		if (c->has_thread)
			eventfd_read(c->bell, &ignored);
		c->is_ringing = false;
		c->ring_at = INFINITY;
	}
	unlock(c);
	return (int)count;
}

void pmm_checks_progress(struct pmm_checks *c, uint32_t first_id, uint32_t count, struct pmm_progress *progress)
{
	lock(c);
	for (uint32_t i = 0, id = first_id; i < count; i++, id++)
		progress[i] = id < c->ids && c->by_id[id] ? c->by_id[id]->progress : (struct pmm_progress){ 0 };
	unlock(c);
}

void pmm_checks_count(struct pmm_checks *c, struct pmm_checks_counters *counters)
{
	lock(c);
	memcpy(counters->repeats, c->repeats, sizeof(c->repeats));
	counters->running = c->agenda.running;
	counters->waiting = c->lacks_room ? c->agenda.waiting : 0; /* otherwise they only wait for the processor */
	unlock(c);
}
