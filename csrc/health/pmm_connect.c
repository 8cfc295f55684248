/* SPDX-License-Identifier: Apache-2.0
 * The system calls of one check. set_options and refuse_itself in pyminuteman/health/checks.py give the reasons for the socket
 * options and for the comparison of both ends, which all checks over TCP share. */
#include "pmm_checks_internal.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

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
int pmm_connect_outcome(const struct pmm_check *check)
{
	union address to = address_of(&check->order);

	if (connect(check->socket, &to.any, sizeof(to)) && errno != EISCONN)
		return errno;
	return is_connected_to_itself(check) ? PMM_ITSELF : PMM_CONNECTED;
}

static int open_socket(struct pmm_check *check, struct pmm_spare *spare)
{
	static const struct linger reset = { .l_onoff = 1, .l_linger = 0 };
	static const int on = 1;
	const struct pmm_order *order = &check->order;

	if (spare->socket >= 0 && order->is_half_open && spare->is_ipv6 == order->is_ipv6) {
		check->socket = spare->socket;
		spare->socket = -1;
		return 0;
	}
	pmm_close(&spare->socket); /* or it would be one descriptor more than the checks may have */
	check->socket = socket(order->is_ipv6 ? AF_INET6 : AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
	if (check->socket < 0 || setsockopt(check->socket, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)))
		return -1;
	return order->is_half_open ? setsockopt(check->socket, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)) : 0;
}

int pmm_connect_begin(struct pmm_check *check, struct pmm_spare *spare)
{
	static const int off = 0;
	int outcome;

	if (open_socket(check, spare))
		return PMM_NOT_MADE + errno;
	/* For each connection, because tcp_disconnect() forgets it. */
	if (check->order.is_half_open && setsockopt(check->socket, IPPROTO_TCP, TCP_QUICKACK, &off, sizeof(off)))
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
