/* For the sanitizers: the thread makes checks on loopback, while the list keeps changing and few descriptors are allowed.
 * It prints how many results were news, and how many were repeats. */
#include "pmm_checks_internal.h"

#include <arpa/inet.h>
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { IDS = 300, NEWS_WANTED = 3000, REPEATS_WANTED = 3000, PATIENCE_SECONDS = 120 };
enum { UP, DOWN, SILENT, ANSWERS, KINDS };
static const int OUTCOMES[KINDS] = { PMM_CONNECTED, ECONNREFUSED, PMM_NO_ANSWER, PMM_KNOWN };
static const char REPLY[] = "pong, and more";

static void *answer(void *server)
{
	for (char message[4];;) {
		int client = accept((int)(intptr_t)server, NULL, NULL);

		if (recv(client, message, sizeof(message), MSG_WAITALL) > 0)
			for (size_t at = 0; at < sizeof(REPLY); at += 5)
				send(client, REPLY + at, 5, MSG_NOSIGNAL);
		close(client);
	}
	return NULL;
}

static uint16_t port_of(int kind)
{
	struct sockaddr_in at = { .sin_family = AF_INET, .sin_addr = { htonl(INADDR_LOOPBACK) } };
	socklen_t size = sizeof(at);
	int server = socket(AF_INET, SOCK_STREAM, 0);
	pthread_t thread;

	if (bind(server, (struct sockaddr *)&at, size) || getsockname(server, (struct sockaddr *)&at, &size))
		exit(2);
	if (kind != DOWN && listen(server, kind == SILENT ? 0 : 4096))
		exit(2);
	/* Linux drops the SYNs for a port whose queue is full. */
	if (kind == SILENT && connect(socket(AF_INET, SOCK_STREAM, 0), (struct sockaddr *)&at, size))
		exit(2);
	if (kind == ANSWERS && (pthread_create(&thread, NULL, answer, (void *)(intptr_t)server) || pthread_detach(thread)))
		exit(2);
	return ntohs(at.sin_port);
}

static double now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC, &time);
	return (double)time.tv_sec + (double)time.tv_nsec * 1e-9;
}

int main(void)
{
	const uint16_t ports[KINDS] = { port_of(UP), port_of(DOWN), port_of(SILENT), port_of(ANSWERS) };
	static char replies[PMM_REPLY_MAX];
	struct pmm_checks_counters counters = { .running = 0 };
	struct pmm_progress progress[IDS];
	struct pmm_result results[8];
	struct pmm_checks *checks;
	int kinds[IDS], news = 0;

	alarm(PATIENCE_SECONDS);
	if (pmm_checks_new(&checks, 1, 1))
		return 2;
	while (news < NEWS_WANTED || counters.repeats[UP] < REPEATS_WANTED || !counters.repeats[SILENT]) {
		uint32_t id = (uint32_t)(rand() % IDS);
		int kind = kinds[id] = rand() % KINDS;
		struct pmm_order order = {
			.id = id,
			.port = rand() % 8 ? ports[kind] : 0,
			.is_half_open = kind != ANSWERS,
			.address = { 127, 0, 0, 1 },
			.was_silent = rand() % 2 == 0,
			.due = now() + rand() % 10 * 0.001,
			.timeout = kind == SILENT ? 0.005 : PATIENCE_SECONDS,
			.routine = { rand() % 2 * 0.01, 0.1, 0, PATIENCE_SECONDS, PATIENCE_SECONDS, OUTCOMES[kind],
				     (uint32_t)kind % ANSWERS },
		};
		int count;

		if (kind == ANSWERS)
			order.dialogue = (struct pmm_dialogue){ "pingpongand", 4, 4, 3, 1, rand() % 2, rand() % 2, 0.001 };
		if (kind == ANSWERS && rand() % 2)
			order.routine = (struct pmm_routine){ .interval = 0.01, .outcome = PMM_GOING_ON };
		if (pmm_checks_order(checks, &order, 1, (uint32_t)(2 + rand() % 60), (uint32_t)(1 + rand() % 8)))
			return 3;
		count = pmm_checks_take(checks, results, 8, replies);
		for (uint32_t i = 0, at = 0; (int)i < count; at += results[i++].reply_size) {
			const struct pmm_result *result = &results[i];

			if (kinds[result->id] != ANSWERS && result->outcome != OUTCOMES[kinds[result->id]])
				return 4;
			if (kinds[result->id] == ANSWERS &&
			    (!result->reply_size || memcmp(replies + at, REPLY, result->reply_size)))
				return 6;
			if (result->reply_size == sizeof(REPLY) && result->outcome != PMM_KNOWN)
				pmm_checks_repeat(checks, &result->id, 1);
		}
		news += count;
		pmm_checks_progress(checks, id, IDS, progress);
		pmm_checks_count(checks, &counters);
		if (counters.running > 61 || counters.waiting > IDS)
			return 5;
		usleep(50);
	}
	pmm_checks_free(checks);
	printf("%d %d\n", news, (int)counters.repeats[UP]);
	return 0;
}
