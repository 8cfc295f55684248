/* SPDX-License-Identifier: Apache-2.0
 * libFuzzer harness: the input gives a check its known texts, and then tells a server on loopback and the check's caller what
 * to do. The caller must get exactly the bytes that were sent, and a reply without those texts must never count as known. */
#include "pmm_checks_internal.h"

#include <arpa/inet.h>
#include <math.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { SEND, SEND_MUCH, ADVANCE, TAKE, REPEAT, SHUT_DOWN, RESET, STEPS };
enum { TEXT_MAX = 8, MUCH = 600 };

static char sent[2 * PMM_REPLY_MAX], replies[PMM_REPLY_MAX];
static size_t sent_size;

static int listen_on_loopback(uint16_t *port)
{
	struct sockaddr_in at = { .sin_family = AF_INET, .sin_addr = { htonl(INADDR_LOOPBACK) } };
	socklen_t size = sizeof(at);
	int server = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);

	if (bind(server, (struct sockaddr *)&at, size) || getsockname(server, (struct sockaddr *)&at, &size) ||
	    listen(server, 8))
		abort();
	*port = ntohs(at.sin_port);
	return server;
}

/* A reset also leaves no connection behind, of which a long run would have too many. */
static void reset(int *client)
{
	static const struct linger at_once = { .l_onoff = 1 };

	setsockopt(*client, SOL_SOCKET, SO_LINGER, &at_once, sizeof(at_once));
	pmm_close(client);
}

/* Sends the bytes that have just been put after those that were sent before. */
static void send_more(int client, size_t size)
{
	ssize_t count = send(client, sent + sent_size, size, MSG_NOSIGNAL | MSG_DONTWAIT);

	sent_size += count > 0 ? (size_t)count : 0;
}

static bool has_texts(const struct pmm_dialogue *dialogue, size_t size)
{
	const char *start = dialogue->texts + dialogue->message_size, *part = start + dialogue->start_size;

	if (!size || size < dialogue->start_size || memcmp(sent, start, dialogue->start_size))
		return false;
	for (size_t at = 0; at + dialogue->part_size <= size; at++)
		if (!memcmp(sent + at, part, dialogue->part_size))
			return true;
	return false;
}

static void take(struct pmm_checks *checks, const struct pmm_order *order)
{
	struct pmm_result result;

	if (!pmm_checks_take(checks, &result, 1, replies))
		return;
	if (result.reply_size > sent_size || memcmp(replies, sent, result.reply_size))
		abort();
	if ((result.outcome == PMM_KNOWN) !=
	    (order->routine.outcome == PMM_KNOWN && has_texts(&order->dialogue, result.reply_size)))
		abort();
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	static const int on = 1;
	static int server = -1;
	static uint16_t port;
	const uint8_t *end = data + size;
	struct pmm_checks_counters counters;
	struct pmm_checks *checks;
	struct pmm_order order = { .address = { 127, 0, 0, 1 }, .timeout = 60 };
	bool has_repeated = false;
	int client;

	if (size < 4 + 3 * TEXT_MAX)
		return 0;
	if (server < 0)
		server = listen_on_loopback(&port);
	order.port = port;
	order.routine = (struct pmm_routine){
		data[0] & 1 ? 60 : 0, 0, -INFINITY, INFINITY, INFINITY, data[0] & 2 ? PMM_KNOWN : PMM_GOING_ON, 0, 0
	};
	order.dialogue = (struct pmm_dialogue){
		.texts = (const char *)data + 4,
		.message_size = data[1] % TEXT_MAX,
		.start_size = data[2] % TEXT_MAX,
		.part_size = data[3] % TEXT_MAX,
		.awaits_reply = !(data[0] & 4),
		.reads_the_rest = (data[0] & 8) != 0,
		.place = data[0] & 16 ? 60 : 1e-9,
		.resets = data[0] & 32,
	};
	sent_size = 0;
	if (pmm_checks_new(&checks, 0, 1) || pmm_checks_order(checks, &order, 1, 2, 1))
		abort();
	while ((client = accept(server, NULL, NULL)) < 0)
		pmm_checks_advance(checks);
	setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
	for (data += 4 + 3 * TEXT_MAX; end - data >= 2 && sent_size + 255 * MUCH <= sizeof(sent);) {
		int step = *data++ % STEPS;
		size_t count = *data++;

		if (step == SEND && count <= (size_t)(end - data)) {
			memcpy(sent + sent_size, data, count);
			send_more(client, count);
			data += count;
		} else if (step == SEND_MUCH) {
			memset(sent + sent_size, (int)count, count * MUCH);
			send_more(client, count * MUCH);
		} else if (step == ADVANCE) {
			pmm_checks_advance(checks);
		} else if (step == TAKE) {
			take(checks, &order);
		} else if (step == REPEAT && order.routine.interval > 0) {
			pmm_checks_repeat(checks, &order.id, 1);
			has_repeated = true;
		} else if (step == SHUT_DOWN) {
			shutdown(client, SHUT_WR);
		} else if (step == RESET) {
			reset(&client);
		}
	}
	reset(&client);
	pmm_checks_advance(checks);
	take(checks, &order);
	pmm_checks_count(checks, &counters);
	if (counters.repeats[0] > 1)
		abort();
	if (counters.repeats[0] && !has_repeated && !has_texts(&order.dialogue, sent_size))
		abort();
	pmm_checks_free(checks);
	return 0;
}
