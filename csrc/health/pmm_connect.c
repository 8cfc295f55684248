/* SPDX-License-Identifier: Apache-2.0
 * The system calls of one check. set_options and refuse_itself in pyminuteman/health/checks.py give the reasons for the socket
 * options and for the comparison of both ends, which all checks over TCP share. */
#include "pmm_checks_internal.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static const int ON = 1, OFF = 0;
static const struct linger RESET = { .l_onoff = 1, .l_linger = 0 };

union address {
	struct sockaddr any;
	struct sockaddr_in v4;
	struct sockaddr_in6 v6;
};

void pmm_close(int *descriptor)
{
	if (*descriptor >= 0)
		close(*descriptor);
	*descriptor = -1;
}

void pmm_reset_on_close(int socket)
{
	setsockopt(socket, SOL_SOCKET, SO_LINGER, &RESET, sizeof(RESET));
}

static union address address_of(const struct pmm_order *order)
{
	union address to = { .v6 = { .sin6_family = order->is_ipv6 ? AF_INET6 : AF_INET, .sin6_port = htons(order->port) } };

	if (order->is_ipv6)
		memcpy(&to.v6.sin6_addr, order->address, sizeof(to.v6.sin6_addr));
	else
		memcpy(&to.v4.sin_addr, order->address, sizeof(to.v4.sin_addr));
	return to;
}

static bool is_connected_to_itself(const struct pmm_check *check)
{
	union address near = { .v6 = { 0 } }, far = { .v6 = { 0 } };
	socklen_t size = sizeof(near);

	if (getsockname(check->socket, &near.any, &size) || near.v4.sin_port != htons(check->order.port))
		return false;
	return !getpeername(check->socket, &far.any, &size) && !memcmp(&near, &far, size);
}

/* Starts the connection. Once it has begun, connect(2) tells how it stands. */
static int connect_to_backend(const struct pmm_check *check)
{
	union address to = address_of(&check->order);

	if (connect(check->socket, &to.any, sizeof(to)) && errno != EISCONN)
		return errno;
	return is_connected_to_itself(check) ? PMM_ITSELF : PMM_CONNECTED;
}

static int send_message(struct pmm_check *check)
{
	const struct pmm_dialogue *dialogue = &check->order.dialogue;
	uint32_t *sent = &check->talk.sent;
	ssize_t count = send(check->socket, check->texts + *sent, dialogue->message_size - *sent, MSG_NOSIGNAL);

	if (count < 0)
		return errno == EAGAIN ? EALREADY : PMM_BROKEN + errno;
	*sent += (uint32_t)count;
	return *sent < dialogue->message_size || dialogue->awaits_reply ? EALREADY : PMM_CONNECTED;
}

static bool has_texts(const struct pmm_check *check)
{
	const struct pmm_dialogue *dialogue = &check->order.dialogue;
	const struct pmm_talk *talk = &check->talk;
	const char *start = check->texts + dialogue->message_size, *part = start + dialogue->start_size;

	if (check->order.routine.outcome != PMM_KNOWN && check->order.routine.outcome != PMM_GOING_ON)
		return false;
	if (talk->size < dialogue->start_size || memcmp(talk->reply, start, dialogue->start_size))
		return false;
	return memmem(talk->reply, talk->size, part, dialogue->part_size);
}

static int make_room(struct pmm_talk *talk)
{
	uint32_t room = talk->room ? 2 * talk->room : PMM_SHORT_REPLY; /* PMM_REPLY_MAX is one of these sizes */
	char *grown = realloc(talk->reply, room);

	if (!grown)
		return -1;
	talk->reply = grown;
	talk->room = room;
	return 0;
}

/* Reads all that has come, but stops in a long reply as soon as that has the texts. */
static int receive_reply(struct pmm_check *check)
{
	struct pmm_talk *talk = &check->talk;
	bool had_texts = talk->has_texts; /* then the caller has asked for more, or has yet to */

	for (int outcome = EALREADY;; outcome = PMM_GOING_ON) {
		ssize_t count;

		if (talk->size == talk->room && make_room(talk))
			return PMM_NOT_MADE + ENOMEM;
		count = recv(check->socket, talk->reply + talk->size, talk->room - talk->size, 0);
		if (count < 0)
			return errno == EAGAIN ? outcome : PMM_BROKEN + errno;
		talk->is_closed_by_server = !count;
		if (!count)
			return PMM_ENDED;
		talk->size += (uint32_t)count;
		talk->has_texts = has_texts(check);
		talk->is_known = talk->has_texts && check->order.routine.outcome == PMM_KNOWN;
		if (talk->size == PMM_REPLY_MAX)
			return PMM_ENDED;
		if (talk->has_texts && talk->size >= PMM_SHORT_REPLY && (talk->is_known || !had_texts))
			return PMM_GOING_ON;
	}
}

int pmm_connect_outcome(struct pmm_check *check)
{
	int outcome = check->talk.is_connected ? PMM_CONNECTED : connect_to_backend(check);

	if (outcome != PMM_CONNECTED)
		return outcome;
	check->talk.is_connected = true;
	if (check->talk.sent < check->order.dialogue.message_size)
		return send_message(check);
	if (!check->order.dialogue.awaits_reply)
		return PMM_CONNECTED;
	outcome = receive_reply(check);
	/* A server may keep the rest back until this part is acknowledged (RFC 9293, 3.7.4). See pmm_connect_begin. */
	if (outcome == PMM_GOING_ON && !check->talk.is_known)
		setsockopt(check->socket, IPPROTO_TCP, TCP_QUICKACK, &ON, sizeof(ON));
	return outcome;
}

void pmm_connect_drop_reply(struct pmm_check *check)
{
	free(check->talk.reply);
	check->talk = (struct pmm_talk){ .reply = NULL };
}

static int open_socket(struct pmm_check *check, struct pmm_spare *spare)
{
	const struct pmm_order *order = &check->order;

	if (spare->socket >= 0 && order->is_half_open && spare->is_ipv6 == order->is_ipv6) {
		check->socket = spare->socket;
		spare->socket = -1;
		return 0;
	}
	pmm_close(&spare->socket); /* or it would be one descriptor more than the checks may have */
	check->socket = socket(order->is_ipv6 ? AF_INET6 : AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
	if (check->socket < 0 || setsockopt(check->socket, SOL_SOCKET, SO_REUSEADDR, &ON, sizeof(ON)))
		return -1;
	return order->is_half_open ? setsockopt(check->socket, SOL_SOCKET, SO_LINGER, &RESET, sizeof(RESET)) : 0;
}

int pmm_connect_begin(struct pmm_check *check, struct pmm_spare *spare)
{
	const struct pmm_dialogue *dialogue = &check->order.dialogue;
	/* A message carries the acknowledgement that is held back, which saves a packet. */
	bool holds_back = check->order.is_half_open || (dialogue->message_size && !dialogue->acknowledges_at_once);
	int outcome;

	if (open_socket(check, spare))
		return PMM_NOT_MADE + errno;
	/* For each connection, because tcp_disconnect() forgets it. */
	if (holds_back && setsockopt(check->socket, IPPROTO_TCP, TCP_QUICKACK, &OFF, sizeof(OFF)))
		return PMM_NOT_MADE + errno;
	outcome = pmm_connect_outcome(check);
	/* A backend on this host has answered by now, and needs no polling. */
	return outcome == EINPROGRESS ? pmm_connect_outcome(check) : outcome;
}

/* Making and closing a socket is a third of the cost of a check. Connecting to AF_UNSPEC ends a connection with a reset, and
 * frees its port and source address (connect(2), tcp_disconnect), so a half-open check can pass its socket on. */
void pmm_connect_end(struct pmm_check *check, struct pmm_spare *spare)
{
	static const struct sockaddr nowhere = { .sa_family = AF_UNSPEC };
	union address to = address_of(&check->order);
	bool is_reusable = check->order.is_half_open && check->socket >= 0;

	if (check->order.dialogue.resets && check->talk.is_closed_by_server)
		pmm_reset_on_close(check->socket);
	/* This is done before closing too: a child process that is about to call exec may have a copy of the socket. */
	if (is_reusable && connect(check->socket, &nowhere, sizeof(nowhere)))
		is_reusable = false;
	if (check->order.is_ipv6 && IN6_IS_ADDR_V4MAPPED(&to.v6.sin6_addr))
		is_reusable = false; /* tcp_v6_connect() has turned it into an IPv4 socket */
	if (!is_reusable || spare->socket >= 0) {
		pmm_close(&check->socket);
		return;
	}
	*spare = (struct pmm_spare){ check->socket, check->order.is_ipv6 };
	check->socket = -1;
}
