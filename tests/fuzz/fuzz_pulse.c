/* SPDX-License-Identifier: Apache-2.0
 * libFuzzer harness: what comes is opened and read as pmm_pulse.c does, and the detector hears it. What is read is written
 * again, in no more bytes, and must say the same. */
#include "pmm_pulse_internal.h"

#include <stdint.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void read_again(const uint8_t *payload, size_t size, const struct pmm_message *message)
{
	struct pmm_output output = { .kind = message->kind,
				     .number = message->number,
				     .echo = message->echo,
				     .held = message->held,
				     .round_ms = message->round_ms };
	uint8_t written[PMM_MESSAGE_MAX];
	struct pmm_message again;
	size_t length;

	if (message->target)
		memcpy(output.node, message->target, PMM_NODE_SIZE);
	length = pmm_message_write(&output, message->hash, written + 1);
	written[0] = payload[0];
	pmm_message_read(written, length + 1, &again);
	if (length + 1 > size || again.kind != message->kind || again.number != message->number ||
	    again.round_ms != message->round_ms || again.echo != message->echo || again.held != message->held ||
	    again.hash != message->hash || !again.target != !message->target ||
	    (message->target && memcmp(again.target, message->target, PMM_NODE_SIZE)))
		abort();
}

/* Noise is refused, and so is a datagram with one wrong bit. What is sealed opens as it was. */
static void seal_with_a_key(const uint8_t *data, size_t size)
{
	static const uint8_t ours[PMM_BOOT_SIZE] = "ours", theirs[PMM_BOOT_SIZE] = "theirs", cluster[] = "fuzzing";
	static const struct pmm_key key = { .id = "key", .secret = "no secret" };
	static struct pmm_ring *sender, *receiver; /* kept, because setting up a cipher would take most of the time */
	uint8_t datagram[PMM_DATAGRAM_MAX], plain[PMM_DATAGRAM_MAX];
	struct pmm_opened opened;
	size_t sealed, wrong;

	if (!sender && (pmm_ring_new(&sender, 1, theirs, 1, 4, cluster, 7) || pmm_ring_keys(sender, &key, 1) ||
			pmm_ring_new(&receiver, 1, ours, 1, 4, cluster, 7) || pmm_ring_keys(receiver, &key, 1)))
		abort();
	if (pmm_ring_open(receiver, data, size, plain, sizeof(plain), &opened) >= 0)
		abort();
	sealed = (size_t)pmm_ring_seal(sender, data, size, datagram, sizeof(datagram));
	wrong = size ? data[size - 1] % sealed : sealed - 1;
	datagram[wrong] ^= 4;
	if (pmm_ring_open(receiver, datagram, sealed, plain, sizeof(plain), &opened) >= 0)
		abort();
	datagram[wrong] ^= 4;
	if (pmm_ring_open(receiver, datagram, sealed, plain, sizeof(plain), &opened) != (int64_t)size ||
	    memcmp(plain, data, size))
		abort();
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	static const uint8_t cluster[8] = "fuzzing", ours[PMM_BOOT_SIZE] = "ours", theirs[PMM_BOOT_SIZE] = "theirs";
	static const uint8_t node[PMM_NODE_SIZE] = "node";
	const struct pmm_options options = {
		.interval = 0.2, .timeout_min = 0.04, .timeout_max = 0.5, .stall = 0.04, .window = 4
	};
	uint8_t datagram[PMM_DATAGRAM_MAX + 64], plain[PMM_DATAGRAM_MAX];
	struct pmm_ring *sender = NULL, *receiver = NULL;
	struct pmm_detector *detector = NULL;
	struct pmm_opened opened;
	static const uint8_t theirs_node[PMM_NODE_SIZE] = "their node";
	uint8_t news[PMM_DATAGRAM_MAX], again[PMM_DATAGRAM_MAX];
	struct pmm_gossip *gossip = NULL;
	struct pmm_message message;
	size_t left;
	int64_t sealed, length;

	if (size > 4096 || pmm_ring_new(&sender, 0, theirs, 1, 4, cluster, 8) ||
	    pmm_ring_new(&receiver, 0, ours, 1, 4, cluster, 8) || pmm_detector_new(&detector, &options, 1))
		abort();
	seal_with_a_key(data, size);
	pmm_ring_open(receiver, data, size, plain, sizeof(plain), &opened); /* noise */
	sealed = pmm_ring_seal(sender, data, size, datagram, sizeof(datagram));
	length = pmm_ring_open(receiver, datagram, (size_t)sealed, plain, sizeof(plain), &opened);
	if (length != (int64_t)size ||
	    pmm_ring_open(receiver, datagram, (size_t)sealed, plain, sizeof(plain), &opened) != -PMM_REPLAYED)
		abort();
	pmm_message_read(plain, size, &message);
	if (message.kind) {
		read_again(plain, size, &message);
		pmm_detector_watch(detector, message.target ? message.target : node, &message.from, 0.2, 1);
		pmm_detector_heartbeat(detector, message.target ? message.target : node, (uint16_t)message.number, message.echo,
				       message.held, message.round_ms, 2);
	}
	if (pmm_gossip_new(&gossip, 0.02, 0.01, node))
		abort();
	pmm_gossip_link(gossip, theirs_node);
	if (pmm_gossip_receive(gossip, theirs_node, plain, size, 1) == 1) {
		left = pmm_gossip_news(gossip, theirs_node, news, sizeof(news), 1);
		if (!left || left > size + 2 || pmm_gossip_news(gossip, theirs_node, again, sizeof(again), 1) ||
		    pmm_gossip_receive(gossip, theirs_node, news, left, 1))
			abort();
	}
	pmm_gossip_free(gossip);
	pmm_detector_free(detector);
	pmm_ring_free(sender);
	pmm_ring_free(receiver);
	return 0;
}
