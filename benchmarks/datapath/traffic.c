/* SPDX-License-Identifier: Apache-2.0
 * The least of a client and a server, so that the path between them is most of what is measured.
 *
 *   traffic serve PORT
 *       Serves TCP, one connection at a time, and UDP. A request is a number, and the answer has so many bytes. If the
 *       number is negative, the connection stays open.
 *   traffic new|kept|udp ADDRESS PORT FIRST_PORT REQUESTS BYTES PER_SECOND [PID]...
 *       Sends requests one after the other: each on a new connection, all on one connection, or each from a new UDP socket.
 *       Sockets have consecutive ports. With 0 PER_SECOND, there are no pauses. Prints for how many nanoseconds the
 *       processor was busy meanwhile with anything but the PIDs. For a machine with one processor.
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

enum { BUFFER_BYTES = 1 << 16, BACKLOG = 128, ASK_WORDS = 8, WARM_UP_REQUESTS = 20, PATIENCE_SECONDS = 30 };

static const int64_t SECOND_NS = 1000000000;

static char buffer[BUFFER_BYTES];

static int bound_socket(int type, int port)
{
	struct sockaddr_in own = { .sin_family = AF_INET, .sin_port = htons(port) };
	int fd = socket(AF_INET, type, 0);

	if (fd < 0 || bind(fd, (struct sockaddr *)&own, sizeof(own)))
		err(1, "port %d", port);
	return fd;
}

static _Noreturn void serve_udp(int port)
{
	int fd = bound_socket(SOCK_DGRAM, port);

	for (;;) {
		struct sockaddr_in client;
		socklen_t size = sizeof(client);
		int64_t bytes;

		if (recvfrom(fd, &bytes, sizeof(bytes), 0, (struct sockaddr *)&client, &size) == sizeof(bytes))
			sendto(fd, buffer, llabs(bytes), 0, (struct sockaddr *)&client, size);
	}
}

static void answer(int fd, int64_t left)
{
	while (left > 0) {
		ssize_t sent = write(fd, buffer, left < BUFFER_BYTES ? left : BUFFER_BYTES);

		left = sent > 0 ? left - sent : 0;
	}
}

static _Noreturn void serve_tcp(int port)
{
	int listener = bound_socket(SOCK_STREAM, port);

	signal(SIGPIPE, SIG_IGN);
	if (listen(listener, BACKLOG))
		err(1, "listen");
	for (;;) {
		int fd = accept(listener, NULL, NULL);
		int64_t bytes = -1;

		if (fd < 0)
			continue;
		while (bytes < 0 && recv(fd, &bytes, sizeof(bytes), MSG_WAITALL) == sizeof(bytes))
			answer(fd, llabs(bytes));
		close(fd);
	}
}

static int connected_socket(int type, const struct sockaddr_in *server, int port)
{
	int fd = bound_socket(type, port);

	if (connect(fd, (const struct sockaddr *)server, sizeof(*server)))
		err(1, "the connection from port %d", port);
	return fd;
}

/* The answer must fit into one packet. */
static void exchange(int fd, int64_t bytes)
{
	int64_t request = -bytes;
	ssize_t got;

	if (write(fd, &request, sizeof(request)) < 0 || (got = read(fd, buffer, BUFFER_BYTES)) < 0)
		err(1, "a request");
	if (got != bytes)
		errx(1, "an answer had %zd of %" PRId64 " bytes", got, bytes);
}

static void query(const struct sockaddr_in *server, int port, int64_t bytes)
{
	int fd = connected_socket(SOCK_DGRAM, server, port);

	exchange(fd, bytes);
	close(fd);
}

static void fetch(const struct sockaddr_in *server, int port, int64_t bytes)
{
	int fd = connected_socket(SOCK_STREAM, server, port);
	ssize_t got;

	if (write(fd, &bytes, sizeof(bytes)) < 0)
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
	return now.tv_sec * SECOND_NS + now.tv_nsec;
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

static int64_t used_ns(char **pids)
{
	int64_t sum = 0;

	for (; *pids; pids++) {
		clockid_t clock;

		if (clock_getcpuclockid(atoi(*pids), &clock))
			errx(1, "there is no process %s", *pids);
		sum += clock_ns(clock);
	}
	return sum;
}

static void sleep_until(int64_t ns)
{
	struct timespec then = { .tv_sec = ns / SECOND_NS, .tv_nsec = ns % SECOND_NS };

	clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &then, NULL);
}

static void give_up(int number)
{
	(void)number;
	errx(1, "no answer within %d s", PATIENCE_SECONDS);
}

static void ask(char **words)
{
	struct sockaddr_in server = { .sin_family = AF_INET, .sin_port = htons(atoi(words[3])) };
	int first_port = atoi(words[4]), requests = atoi(words[5]), per_second = atoi(words[7]);
	int is_udp = !strcmp(words[1], "udp"), kept = -1;
	int64_t bytes = atoll(words[6]), used, idle, began, elapsed;

	if (inet_pton(AF_INET, words[2], &server.sin_addr) != 1)
		errx(2, "%s is no address", words[2]);
	/* A timeout on the sockets would add a timer to the cost of every request. */
	signal(SIGALRM, give_up);
	alarm(PATIENCE_SECONDS);
	memset(buffer, 0, BUFFER_BYTES); /* its page faults are not the path's */
	if (!strcmp(words[1], "kept")) {
		kept = connected_socket(SOCK_STREAM, &server, first_port);
		for (int i = 0; i < WARM_UP_REQUESTS; i++) /* a young connection sends extra acknowledgements */
			exchange(kept, bytes);
	}

	idle = idle_ns();
	used = used_ns(words + ASK_WORDS);
	began = clock_ns(CLOCK_MONOTONIC);
	for (int i = 0; i < requests; i++) {
		if (kept >= 0)
			exchange(kept, bytes);
		else if (is_udp)
			query(&server, first_port + i, bytes);
		else
			fetch(&server, first_port + i, bytes);
		if (per_second)
			sleep_until(began + (i + 1) * SECOND_NS / per_second);
	}
	elapsed = clock_ns(CLOCK_MONOTONIC) - began;
	used = used_ns(words + ASK_WORDS) - used;
	idle = idle_ns() - idle;

	printf("%" PRId64 "\n", elapsed - idle - used);
}

int main(int count, char **words)
{
	if (count == 3 && !strcmp(words[1], "serve")) {
		if (fork() == 0)
			serve_udp(atoi(words[2]));
		serve_tcp(atoi(words[2]));
	}
	if (count < ASK_WORDS)
		errx(2, "usage: traffic serve PORT | "
			"traffic new|kept|udp ADDRESS PORT FIRST_PORT REQUESTS BYTES PER_SECOND [PID]...");
	ask(words);
	return 0;
}
