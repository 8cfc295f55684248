/* For the sanitizers: the thread makes checks on loopback, while the list keeps changing and few descriptors are allowed.
 * It prints how many results were news, and how many were repeats. */
#include "pmm_checks_internal.h"

#include <arpa/inet.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { IDS = 300, NEWS_WANTED = 3000, REPEATS_WANTED = 3000, PATIENCE_SECONDS = 120 };
enum { UP, DOWN, SILENT, KINDS };
static const int OUTCOMES[KINDS] = { PMM_CONNECTED, ECONNREFUSED, PMM_NO_ANSWER };

static uint16_t port_of(int kind)
{
	struct sockaddr_in at = { .sin_family = AF_INET, .sin_addr = { htonl(INADDR_LOOPBACK) } };
	socklen_t size = sizeof(at);
	int server = socket(AF_INET, SOCK_STREAM, 0);

	if (bind(server, (struct sockaddr *)&at, size) || getsockname(server, (struct sockaddr *)&at, &size))
		exit(2);
	if (kind != DOWN && listen(server, kind == UP ? 4096 : 0))
		exit(2);
	/* Linux drops the SYNs for a port whose queue is full. */
	if (kind == SILENT && connect(socket(AF_INET, SOCK_STREAM, 0), (struct sockaddr *)&at, size))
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
	const uint16_t ports[KINDS] = { port_of(UP), port_of(DOWN), port_of(SILENT) };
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
			.is_half_open = 1,
			.address = { 127, 0, 0, 1 },
			.was_silent = rand() % 2 == 0,
			.due = now() + rand() % 10 * 0.001,
			.timeout = kind == SILENT ? 0.005 : PATIENCE_SECONDS,
			.routine = { rand() % 2 * 0.01, 0.1, 0, PATIENCE_SECONDS, PATIENCE_SECONDS, OUTCOMES[kind],
				     (uint32_t)kind },
		};
		int count;

		if (pmm_checks_order(checks, &order, 1, (uint32_t)(2 + rand() % 60)))
			return 3;
		count = pmm_checks_take(checks, results, 8);
		for (int i = 0; i < count; i++)
			if (results[i].outcome != OUTCOMES[kinds[results[i].id]])
				return 4;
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
