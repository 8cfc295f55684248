/* SPDX-License-Identifier: Apache-2.0
 * For ThreadSanitizer: two pulses with one ring each on loopback, and for each a loop that calls all there is to call. Prints
 * how many datagrams were received, and how many events were taken. */
#include "pmm_pulse_internal.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <stdio.h>
#include <unistd.h>

enum { TURNS = 4000 };

struct end {
	struct pmm_pulse *pulse;
	struct pmm_ring *ring;
	uint8_t node[PMM_NODE_SIZE], boot[PMM_BOOT_SIZE];
	uint8_t identified[64];
	size_t size;
	struct pmm_endpoint at;
	struct end *other;
	uint64_t taken;
};

static int open_end(struct end *end, char name)
{
	const struct pmm_options options = {
		.interval = 0.002,
		.jitter = 0.1,
		.timeout_min = 0.005,
		.timeout_max = 0.01,
		.timeout_stretched_max = 1,
		.direct_failure = 1,
		.stall = 0.04,
		.window = 32,
		.helpers = 3,
		.payload_max = 1000,
		.gossip_batch = 0.002,
		.gossip_urgent = 0.001,
		.health_max = 8,
	};
	struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	socklen_t size = sizeof(address);
	int served = socket(AF_INET, SOCK_DGRAM | SOCK_NONBLOCK, 0);
	const struct pmm_key key = { .id = "key", .secret = "no secret" };
	uint8_t *at = end->identified;

	memset(end->node, name, PMM_NODE_SIZE);
	memset(end->boot, name, PMM_BOOT_SIZE);
	if (bind(served, (struct sockaddr *)&address, size) || getsockname(served, (struct sockaddr *)&address, &size) ||
	    pmm_ring_new(&end->ring, 1, end->boot, 1, 100, (const uint8_t *)"test", 4) || pmm_ring_keys(end->ring, &key, 1))
		return -1;
	end->at.size = 6;
	memcpy(end->at.packed, &address.sin_addr, 4);
	memcpy(end->at.packed + 4, &address.sin_port, 2);
	*at++ = 1; /* version, then [0, id, epoch, endpoint] */
	memcpy(at, "\x94\x00\xc4\x10", 4);
	memcpy(at + 4, end->node, PMM_NODE_SIZE);
	memcpy(at + 20, "\x07\xc4\x06", 3);
	memcpy(at + 23, end->at.packed, 6);
	end->size = 30;
	return pmm_pulse_start(&end->pulse, served, end->ring, &options, end->node, 0.01, 5, 0);
}

static void *loop(void *argument)
{
	struct end *end = argument, *other = end->other;
	struct pmm_pulse_counters counters;
	struct pmm_watched watched[4];
	struct pmm_event event;
	/* [id, epoch, version, body] */
	uint8_t element[27] = { 0x94, 0xc4, 16, 'r', [19] = 1, [20] = 0xce, [25] = 0xc4 };
	struct pmm_record record = { .node = { 'r' }, .epoch = 1, .element = element, .size = sizeof(element) };
	uint8_t payload[PMM_DATAGRAM_MAX];
	int i;

	pmm_pulse_introduce(end->pulse, end->identified, end->size, 0);
	for (i = 0; i < TURNS; i++) {
		if (i % 50 == 0)
			pmm_pulse_watch(end->pulse, other->node, other->boot, &other->at, other->identified + 1,
					other->size - 1, 0.002);
		pmm_pulse_table(end->pulse, (uint32_t)i / 100, i & 1);
		pmm_pulse_watchdog(end->pulse, 5 + i % 2);
		pmm_pulse_helpers(end->pulse, other->node, &end->at, 1);
		pmm_pulse_suspect(end->pulse, other->node);
		pmm_pulse_doubts(end->pulse, other->node);
		pmm_pulse_watched(end->pulse, watched, 4);
		pmm_pulse_count(end->pulse, &counters);
		pmm_pulse_send(end->pulse, (const uint8_t *)"\x01\x92\x23\xc4", 4, &other->at);
		memcpy(element + 21, &i, 4); /* a version, as any number is */
		record.version = (uint64_t)i;
		pmm_pulse_add(end->pulse, &record, other->node, i & 1);
		pmm_pulse_own(end->pulse, element, sizeof(element), i & 1, 2);
		pmm_pulse_mark_known(end->pulse, record.node, 1, record.version, other->node);
		if (i % 100 == 0)
			pmm_pulse_forget(end->pulse, record.node);
		while (pmm_pulse_take(end->pulse, &event, payload, sizeof(payload)) >= 0)
			end->taken++;
		usleep(100);
	}
	return NULL;
}

int main(void)
{
	struct end ends[2] = { { .other = &ends[1] }, { .other = &ends[0] } };
	struct pmm_pulse_counters counters;
	pthread_t loops[2];
	int i;

	if (open_end(&ends[0], 'a') || open_end(&ends[1], 'b'))
		return 1;
	for (i = 0; i < 2; i++)
		pthread_create(&loops[i], NULL, loop, &ends[i]);
	for (i = 0; i < 2; i++)
		pthread_join(loops[i], NULL);
	pmm_pulse_count(ends[0].pulse, &counters);
	printf("%llu %llu\n", (unsigned long long)counters.received, (unsigned long long)ends[0].taken);
	for (i = 0; i < 2; i++) {
		pmm_pulse_free(ends[i].pulse);
		pmm_ring_free(ends[i].ring);
	}
	return 0;
}
