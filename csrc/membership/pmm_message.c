/* SPDX-License-Identifier: Apache-2.0
 * The five messages of the failure detector as MessagePack, written as encoding.py writes them. What is written in any other
 * way, has more fields or comes with other messages is left to codec.py, which reads everything. */
#include "pmm_pulse_internal.h"

enum { VERSION = 1, IDENTITY = 0 };    /* PROTOCOL_VERSIONS and the pseudo-message of codec.py */
enum { MULTICAST = 48, UNICAST = 51 }; /* the first and the last type that serve a program's packets */

struct reader {
	const uint8_t *at, *end;
	bool bad;
};

static uint64_t take_integer(struct reader *r)
{
	uint64_t value = 0;
	int size;

	if (r->at >= r->end || (*r->at > 0x7f && (*r->at < 0xcc || *r->at > 0xcf))) {
		r->bad = true;
		return 0;
	}
	if (*r->at <= 0x7f)
		return *r->at++;
	size = 1 << (*r->at++ - 0xcc);
	if (r->end - r->at < size) {
		r->bad = true;
		return 0;
	}
	while (size--)
		value = value << 8 | *r->at++;
	return value;
}

/* A byte string of `size` or, if that is not 0, `other` bytes. */
static const uint8_t *take_bytes(struct reader *r, int size, int other, uint8_t *found)
{
	const uint8_t *bytes = r->at + 2;

	if (r->end - r->at < 2 || r->at[0] != 0xc4 || (r->at[1] != size && (!other || r->at[1] != other)) ||
	    r->end - bytes < r->at[1]) {
		r->bad = true;
		return NULL;
	}
	if (found)
		*found = r->at[1];
	r->at = bytes + r->at[1];
	return bytes;
}

/* As unpack_endpoint in records.py: no port 0, no unspecified, multicast or broadcast address. Replies go to this endpoint,
 * so a sender must not be able to make us broadcast. */
static bool can_be_reached(const struct pmm_endpoint *at)
{
	static const uint8_t unspecified[16];
	const uint8_t *port = at->packed + at->size - 2;

	if (!port[0] && !port[1])
		return false;
	if (at->size == 6)
		return at->packed[0] != 0 && at->packed[0] < 224;
	return at->packed[0] != 0xff && memcmp(at->packed, unspecified, sizeof(unspecified)) != 0;
}

static void read_identity(struct reader *r, struct pmm_message *message)
{
	const uint8_t *packed, *began = r->at;

	r->at += 2;
	take_bytes(r, PMM_NODE_SIZE, 0, NULL);
	take_integer(r); /* the epoch */
	packed = take_bytes(r, 6, 18, &message->from.size);
	if (r->bad)
		return;
	memcpy(message->from.packed, packed, message->from.size);
	r->bad = !can_be_reached(&message->from);
	if (r->bad)
		return;
	message->identity = began;
	message->identity_size = (size_t)(r->at - began);
}

void pmm_message_read(const uint8_t *payload, size_t size, struct pmm_message *message)
{
	struct reader r = { payload + 1, payload + size, false };
	uint8_t kind, fields;
	uint64_t numbers[5] = { 0 };
	int i;

	memset(message, 0, sizeof(*message));
	if (size < 3 || payload[0] != VERSION)
		return;
	if (r.at[0] == 0x94 && r.at[1] == IDENTITY)
		read_identity(&r, message);
	if (r.bad || r.end - r.at < 3)
		return;
	fields = r.at[0];
	kind = r.at[1];
	r.at += 2;
	message->is_packet = kind >= MULTICAST && kind <= UNICAST;
	if (kind == PMM_HEARTBEAT && (fields == 0x95 || fields == 0x96)) {
		for (i = 0; i < (fields & 15) - 1; i++)
			numbers[i] = take_integer(&r);
		if (numbers[0] > UINT16_MAX || numbers[1] > UINT16_MAX || numbers[2] > UINT16_MAX || numbers[3] > UINT32_MAX)
			return;
	} else if ((kind == PMM_PROBE || kind == PMM_PROBE_REPLY) && fields == 0x92) {
		numbers[0] = take_integer(&r);
	} else if ((kind == PMM_INDIRECT_PROBE || kind == PMM_INDIRECT_REPLY) && fields == 0x93) {
		numbers[0] = take_integer(&r);
		message->target = take_bytes(&r, PMM_NODE_SIZE, 0, NULL);
	} else {
		return;
	}
	if (r.bad || r.at != r.end)
		return;
	message->kind = kind;
	message->number = numbers[0];
	message->echo = (uint16_t)numbers[1];
	message->held = (uint16_t)numbers[2];
	message->hash = (uint32_t)numbers[3];
	message->round_ms = numbers[4] <= UINT16_MAX ? (uint16_t)numbers[4] : 0;
}

bool pmm_elements_begin(struct pmm_elements *e, const uint8_t *message, size_t size)
{
	memset(e, 0, sizeof(*e));
	if (size < 3 || message[0] != 0x92 || message[1] != 0x20)
		return false;
	e->at = message + 3;
	e->end = message + size;
	if ((message[2] & 0xf0) == 0x90) {
		e->left = message[2] & 15;
	} else if (message[2] == 0xdc && size >= 5) {
		e->left = (uint32_t)(message[3] << 8 | message[4]);
		e->at += 2;
	} else {
		return false;
	}
	return e->left || e->at == e->end;
}

bool pmm_elements_next(struct pmm_elements *e, uint64_t *epoch, uint64_t *version)
{
	struct reader r = { e->at + 1, e->end, e->at >= e->end || *e->at != 0x94 };
	size_t body;

	if (!r.bad)
		e->node = take_bytes(&r, PMM_NODE_SIZE, 0, NULL);
	if (!r.bad)
		*epoch = take_integer(&r);
	if (!r.bad)
		*version = take_integer(&r);
	if (r.bad || r.end - r.at < 3 || (*r.at != 0xc4 && *r.at != 0xc5))
		return false;
	body = *r.at == 0xc4 ? r.at[1] : (size_t)(r.at[1] << 8 | r.at[2]);
	r.at += *r.at == 0xc4 ? 2 : 3;
	if ((size_t)(r.end - r.at) < body)
		return false;
	e->element = e->at;
	e->at = r.at + body;
	e->size = (size_t)(e->at - e->element);
	e->left--;
	return e->left || e->at == e->end;
}

static uint8_t *put_integer(uint8_t *at, uint64_t value)
{
	int size = value <= 0x7f ? 0 : value <= 0xff ? 1 : value <= 0xffff ? 2 : value <= 0xffffffff ? 4 : 8, i;

	if (!size) {
		*at++ = (uint8_t)value;
		return at;
	}
	*at++ = size == 1 ? 0xcc : size == 2 ? 0xcd : size == 4 ? 0xce : 0xcf;
	for (i = size - 1; i >= 0; i--)
		*at++ = (uint8_t)(value >> 8 * i);
	return at;
}

size_t pmm_message_write(const struct pmm_output *output, uint32_t hash, uint8_t *out)
{
	uint8_t *at = out;

	*at++ = output->kind == PMM_HEARTBEAT                                  ? 0x95
		: output->kind == PMM_PROBE || output->kind == PMM_PROBE_REPLY ? 0x92
									       : 0x93;
	*at++ = (uint8_t)output->kind;
	at = put_integer(at, output->number);
	if (output->kind == PMM_HEARTBEAT) {
		at = put_integer(at, output->echo);
		at = put_integer(at, output->held);
		at = put_integer(at, hash);
		if (output->round_ms) {
			out[0] = 0x96;
			at = put_integer(at, output->round_ms);
		}
	} else if (output->kind == PMM_INDIRECT_PROBE || output->kind == PMM_INDIRECT_REPLY) {
		*at++ = 0xc4;
		*at++ = PMM_NODE_SIZE;
		memcpy(at, output->node, PMM_NODE_SIZE);
		at += PMM_NODE_SIZE;
	}
	return (size_t)(at - out);
}
