/* SPDX-License-Identifier: Apache-2.0
 * The least of a client and a server, so that the path between them is most of what is measured.
 *
 *   traffic serve PORT
 *       One connection at a time: reads a number, sends so many bytes, and closes.
 *   traffic ask ADDRESS PORT FIRST_PORT CONNECTIONS BYTES [PID]...
 *       Fetches BYTES on each of so many connections, one after the other, from consecutive ports. Prints nanoseconds: how long
 *       the processor was busy meanwhile, and how much of that each PID had. For a machine with one processor.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { BUFFER_BYTES = 1 << 16, MOST_PIDS = 16, BACKLOG = 128, ASK_WORDS = 7 };

static char buffer[BUFFER_BYTES];

static int bound_socket(int port)
{
	struct sockaddr_in own = { .sin_family = AF_INET, .sin_port = htons(port) };
	int fd = socket(AF_INET, SOCK_STREAM, 0);

	if (fd < 0 || bind(fd, (struct sockaddr *)&own, sizeof(own)))
		err(1, "port %d", port);
	return fd;
}

static _Noreturn void serve(int port)
{
	int listener = bound_socket(port);

	signal(SIGPIPE, SIG_IGN);
	if (listen(listener, BACKLOG))
		err(1, "listen");
	for (;;) {
		int fd = accept(listener, NULL, NULL);
		int64_t left;

		if (fd < 0)
			continue;
		if (recv(fd, &left, sizeof(left), MSG_WAITALL) != sizeof(left))
			left = 0; /* a health check */
		while (left > 0) {
			ssize_t sent = write(fd, buffer, left < BUFFER_BYTES ? left : BUFFER_BYTES);

			left = sent > 0 ? left - sent : 0;
		}
		close(fd);
	}
}

static void fetch(const struct sockaddr_in *server, int port, int64_t bytes)
{
	int fd = bound_socket(port);
	ssize_t got;

	if (connect(fd, (const struct sockaddr *)server, sizeof(*server)) || write(fd, &bytes, sizeof(bytes)) < 0)
		err(1, "the connection from port %d", port);
	while ((got = read(fd, buffer, BUFFER_BYTES)) > 0)
		bytes -= got;
	if (got < 0 || bytes)
		errx(1, "the connection from port %d ended %" PRId64 " bytes early", port, bytes);
	close(fd);
}

static int64_t clock_ns(clockid_t clock)
{
	struct timespec now;

	if (clock_gettime(clock, &now))
		err(1, "clock_gettime");
	return now.tv_sec * INT64_C(1000000000) + now.tv_nsec;
}

/* /proc/stat has the same in hundredths of a second, which is too coarse. */
static int64_t idle_ns(void)
{
	int fd = open("/proc/timer_list", O_RDONLY);
	ssize_t got, length = 0;
	const char *line;

	while ((got = read(fd, buffer + length, BUFFER_BYTES - 1 - length)) > 0)
		length += got;
	close(fd);
	buffer[length] = '\0';
	line = strstr(buffer, ".idle_sleeptime");
	if (!line)
		errx(1, "/proc/timer_list does not tell the idle time");
	return strtoll(strchr(line, ':') + 1, NULL, 10);
}

static void ask(char **words, int pids)
{
	struct sockaddr_in server = { .sin_family = AF_INET, .sin_port = htons(atoi(words[3])) };
	int first_port = atoi(words[4]), connections = atoi(words[5]);
	int64_t bytes = atoll(words[6]), used[MOST_PIDS], idle, elapsed;
	clockid_t clocks[MOST_PIDS];

	if (inet_pton(AF_INET, words[2], &server.sin_addr) != 1)
		errx(2, "%s is no address", words[2]);
	for (int i = 0; i < pids; i++)
		if (clock_getcpuclockid(atoi(words[ASK_WORDS + i]), &clocks[i]))
			errx(1, "there is no process %s", words[ASK_WORDS + i]);
	memset(buffer, 0, BUFFER_BYTES); /* its page faults are not the path's */

	idle = idle_ns();
	for (int i = 0; i < pids; i++)
		used[i] = clock_ns(clocks[i]);
	elapsed = clock_ns(CLOCK_MONOTONIC);
	for (int i = 0; i < connections; i++)
		fetch(&server, first_port + i, bytes);
	elapsed = clock_ns(CLOCK_MONOTONIC) - elapsed;
	for (int i = 0; i < pids; i++)
		used[i] = clock_ns(clocks[i]) - used[i];
	idle = idle_ns() - idle;

	printf("%" PRId64, elapsed - idle);
	for (int i = 0; i < pids; i++)
		printf(" %" PRId64, used[i]);
	putchar('\n');
}

int main(int count, char **words)
{
	if (count == 3 && !strcmp(words[1], "serve"))
		serve(atoi(words[2]));
	if (count < ASK_WORDS || count > ASK_WORDS + MOST_PIDS || strcmp(words[1], "ask"))
		errx(2, "usage: traffic serve PORT | traffic ask ADDRESS PORT FIRST_PORT CONNECTIONS BYTES [PID]...");
	ask(words, count - ASK_WORDS);
	return 0;
}
