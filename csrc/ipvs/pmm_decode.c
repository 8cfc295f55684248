/* SPDX-License-Identifier: Apache-2.0
 * From netlink messages to records. Bytes and a length in, no socket: fuzzers come in here. */
#include "pmm_internal.h"

#include <arpa/inet.h>
#include <errno.h>
#include <linux/genetlink.h>
#include <linux/tcp_metrics.h>
#include <string.h>

/* No attribute that we look for has a higher number. One size for all tables, so that the compiler knows it when it clears
 * them. */
enum { TYPES = 16 };

static const uint8_t any_length[TYPES];

/* libnl has functions for these, and calling them was most of what a dump costs us (callgrind, instructions a destination:
 * 2,450 with them, about 1,000 without). */
static inline size_t size_of(const struct nlattr *attribute)
{
	return (size_t)attribute->nla_len - sizeof(*attribute);
}

static inline const void *value_of(const struct nlattr *attribute)
{
	return attribute + 1;
}

static inline uint8_t get_u8(const struct nlattr *attribute)
{
	return *(const uint8_t *)value_of(attribute);
}

static inline uint16_t get_u16(const struct nlattr *attribute)
{
	uint16_t value;

	memcpy(&value, value_of(attribute), sizeof(value));
	return value;
}

static inline uint32_t get_u32(const struct nlattr *attribute)
{
	uint32_t value;

	memcpy(&value, value_of(attribute), sizeof(value));
	return value;
}

static inline uint64_t get_u64(const struct nlattr *attribute)
{
	uint64_t value;

	memcpy(&value, value_of(attribute), sizeof(value));
	return value;
}

/* The next attribute of those in *bytes, or NULL at their end, which something malformed is, too. */
static inline const struct nlattr *take(const void **bytes, size_t *length)
{
	const struct nlattr *attribute = *bytes;
	size_t size;

	if (*length < sizeof(*attribute))
		return NULL;
	size = attribute->nla_len;
	if (size - sizeof(*attribute) > *length - sizeof(*attribute)) /* too short wraps round, and is too long */
		return NULL;
	size = (size + 3) & ~(size_t)3;
	if (size > *length) /* the last one may lack its padding */
		size = *length;
	*bytes = (const uint8_t *)*bytes + size;
	*length -= size;
	return attribute;
}

static const struct nlattr *find(const void *bytes, size_t length, int type)
{
	const struct nlattr *attribute;

	while ((attribute = take(&bytes, &length)))
		if ((attribute->nla_type & NLA_TYPE_MASK) == type)
			break;
	return attribute;
}

/* Of a message whose length pmm_next_message has checked. */
static inline size_t body_size(const struct nlmsghdr *header)
{
	return header->nlmsg_len - NLMSG_HDRLEN;
}

/* The kernel's text, when it follows the error: behind the header of the request, and behind the request's whole body
 * unless that was cut off (NLM_F_CAPPED). */
static void find_text(struct pmm_message *out)
{
	const struct nlmsgerr *error = NLMSG_DATA(out->header);
	size_t length = body_size(out->header);
	size_t skip = sizeof(*error);
	const struct nlattr *found;

	if (!(out->header->nlmsg_flags & NLM_F_ACK_TLVS))
		return;
	if (!(out->header->nlmsg_flags & NLM_F_CAPPED)) {
		if (error->msg.nlmsg_len < NLMSG_HDRLEN)
			return;
		skip += NLMSG_ALIGN((size_t)error->msg.nlmsg_len) - NLMSG_HDRLEN;
	}
	if (skip >= length)
		return;
	found = find((const uint8_t *)error + skip, length - skip, NLMSGERR_ATTR_MSG);
	if (!found || size_of(found) < 1)
		return;
	out->text = value_of(found);
	out->text_length = strnlen(out->text, size_of(found));
}

int pmm_next_message(const uint8_t **bytes, size_t *length, uint16_t family_id, struct pmm_message *out)
{
	const struct nlmsghdr *header = (const struct nlmsghdr *)(const void *)*bytes;
	size_t step;

	memset(out, 0, sizeof(*out));
	if (*length == 0)
		return 0;
	if (*length < NLMSG_HDRLEN || header->nlmsg_len < NLMSG_HDRLEN || header->nlmsg_len > *length)
		return -EBADMSG;
	step = NLMSG_ALIGN((size_t)header->nlmsg_len);
	if (step > *length)
		step = *length;
	*bytes += step;
	*length -= step;
	out->header = header;
	if (header->nlmsg_type == NLMSG_ERROR) {
		if (body_size(header) < sizeof(struct nlmsgerr))
			return -EBADMSG;
		memcpy(&out->error, NLMSG_DATA(header), sizeof(out->error));
		find_text(out);
	} else if (header->nlmsg_type == NLMSG_DONE) {
		if (body_size(header) >= sizeof(out->error))
			memcpy(&out->error, NLMSG_DATA(header), sizeof(out->error));
	} else if (header->nlmsg_type == family_id) {
		if (body_size(header) < GENL_HDRLEN)
			return -EBADMSG;
		out->attributes = (const uint8_t *)NLMSG_DATA(header) + GENL_HDRLEN;
		out->attributes_length = body_size(header) - GENL_HDRLEN;
	}
	/* An error is a negative errno. Anything else would read as success, or overflow when turned round. */
	return out->error > 0 || out->error < -4095 ? -EBADMSG : 1;
}

/* The attributes in `bytes`, by type. `least` has the least length of each. */
static int parse(const struct nlattr *table[TYPES], const void *bytes, size_t length, const uint8_t least[TYPES])
{
	const struct nlattr *attribute;

	memset(table, 0, TYPES * sizeof(*table));
	while ((attribute = take(&bytes, &length))) {
		int type = attribute->nla_type & NLA_TYPE_MASK;

		if (type >= TYPES)
			continue;
		if (size_of(attribute) < least[type])
			return -EBADMSG;
		table[type] = attribute;
	}
	return 0;
}

/* Find the nest of `type` in a message and parse it. */
static int open_nest(const struct pmm_message *message, int type, const struct nlattr *table[TYPES], const uint8_t least[TYPES])
{
	const struct nlattr *nest = find(message->attributes, message->attributes_length, type);

	return nest ? parse(table, value_of(nest), size_of(nest), least) : -EBADMSG;
}

static void copy_name(char out[16], const struct nlattr *attribute)
{
	size_t length;

	if (!attribute)
		return;
	length = strnlen(value_of(attribute), size_of(attribute));
	memcpy(out, value_of(attribute), length < 15 ? length : 15);
}

static void copy_address(uint8_t out[16], uint8_t family, const struct nlattr *attribute)
{
	/* The kernel sends 16 bytes for either family; of an IPv4 address only the first four count. */
	size_t length = family == AF_INET6 ? 16 : 4;

	if (size_of(attribute) < length)
		length = size_of(attribute);
	memcpy(out, value_of(attribute), length);
}

static void copy_port(uint8_t out[2], const struct nlattr *attribute)
{
	uint16_t port = get_u16(attribute);

	memcpy(out, &port, sizeof(port));
}

static uint64_t number(const struct nlattr *attribute)
{
	if (!attribute)
		return 0;
	switch (size_of(attribute)) { /* the old nest has 32 bits for most, 64 for bytes; the new one 64 throughout */
	case 4:
		return get_u32(attribute);
	case 8:
		return get_u64(attribute);
	default:
		return 0;
	}
}

static int decode_counters(const struct nlattr *wide, const struct nlattr *narrow, struct pmm_counters *out)
{
	const struct nlattr *nest = wide ? wide : narrow;
	const struct nlattr *a[TYPES];

	if (!nest)
		return 0;
	if (parse(a, value_of(nest), size_of(nest), any_length) < 0)
		return -EBADMSG;
	out->connections = number(a[IPVS_STATS_ATTR_CONNS]);
	out->in_packets = number(a[IPVS_STATS_ATTR_INPKTS]);
	out->out_packets = number(a[IPVS_STATS_ATTR_OUTPKTS]);
	out->in_bytes = number(a[IPVS_STATS_ATTR_INBYTES]);
	out->out_bytes = number(a[IPVS_STATS_ATTR_OUTBYTES]);
	out->connection_rate = number(a[IPVS_STATS_ATTR_CPS]);
	out->in_packet_rate = number(a[IPVS_STATS_ATTR_INPPS]);
	out->out_packet_rate = number(a[IPVS_STATS_ATTR_OUTPPS]);
	out->in_byte_rate = number(a[IPVS_STATS_ATTR_INBPS]);
	out->out_byte_rate = number(a[IPVS_STATS_ATTR_OUTBPS]);
	return 0;
}

static const uint8_t service_least[TYPES] = {
	[IPVS_SVC_ATTR_AF] = 2,      [IPVS_SVC_ATTR_PROTOCOL] = 2, [IPVS_SVC_ATTR_ADDR] = 4,
	[IPVS_SVC_ATTR_PORT] = 2,    [IPVS_SVC_ATTR_FWMARK] = 4,   [IPVS_SVC_ATTR_FLAGS] = sizeof(struct ip_vs_flags),
	[IPVS_SVC_ATTR_TIMEOUT] = 4, [IPVS_SVC_ATTR_NETMASK] = 4,
};

int pmm_decode_service(const struct pmm_message *message, struct pmm_service *service, struct pmm_counters *counters,
		       uint32_t *features)
{
	const struct nlattr *a[TYPES];
	struct ip_vs_flags flags;
	uint32_t value;
	int error = open_nest(message, IPVS_CMD_ATTR_SERVICE, a, service_least);

	if (error)
		return error;
	if (!a[IPVS_SVC_ATTR_AF] || !a[IPVS_SVC_ATTR_SCHED_NAME] || !a[IPVS_SVC_ATTR_FLAGS] || !a[IPVS_SVC_ATTR_TIMEOUT] ||
	    !a[IPVS_SVC_ATTR_NETMASK])
		return -EBADMSG;
	memset(service, 0, sizeof(*service));
	service->family = (uint8_t)get_u16(a[IPVS_SVC_ATTR_AF]);
	if (service->family != AF_INET && service->family != AF_INET6)
		return -EBADMSG;
	if (a[IPVS_SVC_ATTR_FWMARK]) {
		service->by_mark = 1;
		value = htonl(get_u32(a[IPVS_SVC_ATTR_FWMARK]));
		memcpy(service->address, &value, sizeof(value));
	} else {
		if (!a[IPVS_SVC_ATTR_PROTOCOL] || !a[IPVS_SVC_ATTR_ADDR] || !a[IPVS_SVC_ATTR_PORT])
			return -EBADMSG;
		service->protocol = (uint8_t)get_u16(a[IPVS_SVC_ATTR_PROTOCOL]);
		copy_address(service->address, service->family, a[IPVS_SVC_ATTR_ADDR]);
		copy_port(service->port, a[IPVS_SVC_ATTR_PORT]);
	}
	copy_name(service->scheduler, a[IPVS_SVC_ATTR_SCHED_NAME]);
	copy_name(service->engine, a[IPVS_SVC_ATTR_PE_NAME]);
	memcpy(&flags, value_of(a[IPVS_SVC_ATTR_FLAGS]), sizeof(flags));
	service->flags = flags.flags & ~(uint32_t)IP_VS_SVC_F_HASHED; /* the kernel's own bookkeeping */
	/* Without persistence its timeout and mask mean nothing, whatever somebody left in them: not a difference to mend. */
	if (service->flags & IP_VS_SVC_F_PERSISTENT) {
		service->timeout = get_u32(a[IPVS_SVC_ATTR_TIMEOUT]);
		value = get_u32(a[IPVS_SVC_ATTR_NETMASK]);
	} else {
		value = service->family == AF_INET6 ? 128 : ~0U;
	}
	if (service->family == AF_INET6)
		value = htonl(value);
	memcpy(service->netmask, &value, sizeof(value));
	if (a[IPVS_SVC_ATTR_STATS64])
		*features |= PMM_FEATURE_STATS64;
	if (!counters)
		return 0;
	memset(counters, 0, sizeof(*counters));
	return decode_counters(a[IPVS_SVC_ATTR_STATS64], a[IPVS_SVC_ATTR_STATS], counters);
}

static const uint8_t destination_least[TYPES] = {
	[IPVS_DEST_ATTR_ADDR] = 4,         [IPVS_DEST_ATTR_PORT] = 2,        [IPVS_DEST_ATTR_FWD_METHOD] = 4,
	[IPVS_DEST_ATTR_WEIGHT] = 4,       [IPVS_DEST_ATTR_U_THRESH] = 4,    [IPVS_DEST_ATTR_L_THRESH] = 4,
	[IPVS_DEST_ATTR_ACTIVE_CONNS] = 4, [IPVS_DEST_ATTR_INACT_CONNS] = 4, [IPVS_DEST_ATTR_PERSIST_CONNS] = 4,
	[IPVS_DEST_ATTR_ADDR_FAMILY] = 2,  [IPVS_DEST_ATTR_TUN_TYPE] = 1,    [IPVS_DEST_ATTR_TUN_PORT] = 2,
	[IPVS_DEST_ATTR_TUN_FLAGS] = 2,
};

int pmm_decode_destination(const struct pmm_message *message, uint8_t service_family, struct pmm_destination *destination,
			   struct pmm_counters *counters, uint32_t *features)
{
	const struct nlattr *a[TYPES];
	int error = open_nest(message, IPVS_CMD_ATTR_DEST, a, destination_least);

	if (error)
		return error;
	if (!a[IPVS_DEST_ATTR_ADDR] || !a[IPVS_DEST_ATTR_PORT] || !a[IPVS_DEST_ATTR_FWD_METHOD] || !a[IPVS_DEST_ATTR_WEIGHT])
		return -EBADMSG;
	memset(destination, 0, sizeof(*destination));
	destination->family = service_family;
	if (a[IPVS_DEST_ATTR_ADDR_FAMILY]) {
		destination->family = (uint8_t)get_u16(a[IPVS_DEST_ATTR_ADDR_FAMILY]);
		*features |= PMM_FEATURE_ADDRESS_FAMILY;
	}
	if (destination->family != AF_INET && destination->family != AF_INET6)
		return -EBADMSG;
	copy_address(destination->address, destination->family, a[IPVS_DEST_ATTR_ADDR]);
	copy_port(destination->port, a[IPVS_DEST_ATTR_PORT]);
	destination->weight = get_u32(a[IPVS_DEST_ATTR_WEIGHT]);
	destination->forwarding = (uint8_t)(get_u32(a[IPVS_DEST_ATTR_FWD_METHOD]) & IP_VS_CONN_F_FWD_MASK);
	destination->upper_threshold = (uint32_t)number(a[IPVS_DEST_ATTR_U_THRESH]);
	destination->lower_threshold = (uint32_t)number(a[IPVS_DEST_ATTR_L_THRESH]);
	if (a[IPVS_DEST_ATTR_TUN_TYPE])
		*features |= PMM_FEATURE_TUNNEL;
	if (a[IPVS_DEST_ATTR_TUN_FLAGS])
		*features |= PMM_FEATURE_TUNNEL_FLAGS;
	/* As with persistence: without a tunnel its settings mean nothing. */
	if (destination->forwarding == IP_VS_CONN_F_TUNNEL) {
		if (a[IPVS_DEST_ATTR_TUN_TYPE])
			destination->tunnel_type = get_u8(a[IPVS_DEST_ATTR_TUN_TYPE]);
		if (a[IPVS_DEST_ATTR_TUN_PORT])
			destination->tunnel_port = ntohs(get_u16(a[IPVS_DEST_ATTR_TUN_PORT]));
		if (a[IPVS_DEST_ATTR_TUN_FLAGS])
			destination->tunnel_flags = get_u16(a[IPVS_DEST_ATTR_TUN_FLAGS]);
	}
	if (!counters)
		return 0;
	memset(counters, 0, sizeof(*counters));
	counters->active = (uint32_t)number(a[IPVS_DEST_ATTR_ACTIVE_CONNS]);
	counters->inactive = (uint32_t)number(a[IPVS_DEST_ATTR_INACT_CONNS]);
	counters->persistent = (uint32_t)number(a[IPVS_DEST_ATTR_PERSIST_CONNS]);
	return decode_counters(a[IPVS_DEST_ATTR_STATS64], a[IPVS_DEST_ATTR_STATS], counters);
}

int pmm_decode_config(const struct pmm_message *message, struct pmm_config *config)
{
	static const uint8_t least[TYPES] = {
		[IPVS_INFO_ATTR_VERSION] = 4, /* 1 to 3 are nests in other answers, never in these */
		[IPVS_INFO_ATTR_CONN_TAB_SIZE] = 4,  [IPVS_CMD_ATTR_TIMEOUT_TCP] = 4,
		[IPVS_CMD_ATTR_TIMEOUT_TCP_FIN] = 4, [IPVS_CMD_ATTR_TIMEOUT_UDP] = 4,
	};
	const struct nlattr *a[TYPES];
	const struct genlmsghdr *header;

	if (!message->attributes || parse(a, message->attributes, message->attributes_length, least) < 0)
		return -EBADMSG;
	header = NLMSG_DATA(message->header);
	if (header->cmd == IPVS_CMD_SET_INFO) { /* what GET_INFO is answered with */
		config->version = (uint32_t)number(a[IPVS_INFO_ATTR_VERSION]);
		config->table_size = (uint32_t)number(a[IPVS_INFO_ATTR_CONN_TAB_SIZE]);
	} else {
		config->tcp_timeout = (uint32_t)number(a[IPVS_CMD_ATTR_TIMEOUT_TCP]);
		config->tcp_fin_timeout = (uint32_t)number(a[IPVS_CMD_ATTR_TIMEOUT_TCP_FIN]);
		config->udp_timeout = (uint32_t)number(a[IPVS_CMD_ATTR_TIMEOUT_UDP]);
	}
	return 0;
}

int pmm_decode_daemon(const struct pmm_message *message, struct pmm_daemon *daemon)
{
	static const uint8_t least[TYPES] = {
		[IPVS_DAEMON_ATTR_STATE] = 4,       [IPVS_DAEMON_ATTR_SYNC_ID] = 4,       [IPVS_DAEMON_ATTR_SYNC_MAXLEN] = 2,
		[IPVS_DAEMON_ATTR_MCAST_GROUP] = 4, [IPVS_DAEMON_ATTR_MCAST_GROUP6] = 16, [IPVS_DAEMON_ATTR_MCAST_PORT] = 2,
		[IPVS_DAEMON_ATTR_MCAST_TTL] = 1,
	};
	const struct nlattr *a[TYPES];
	int error = open_nest(message, IPVS_CMD_ATTR_DAEMON, a, least);

	if (error)
		return error;
	if (!a[IPVS_DAEMON_ATTR_STATE])
		return -EBADMSG;
	memset(daemon, 0, sizeof(*daemon));
	daemon->state = get_u32(a[IPVS_DAEMON_ATTR_STATE]);
	daemon->sync_id = (uint32_t)number(a[IPVS_DAEMON_ATTR_SYNC_ID]);
	copy_name(daemon->interface, a[IPVS_DAEMON_ATTR_MCAST_IFN]);
	if (a[IPVS_DAEMON_ATTR_SYNC_MAXLEN])
		daemon->sync_maxlen = get_u16(a[IPVS_DAEMON_ATTR_SYNC_MAXLEN]);
	if (a[IPVS_DAEMON_ATTR_MCAST_GROUP]) {
		daemon->group_family = AF_INET;
		memcpy(daemon->group, value_of(a[IPVS_DAEMON_ATTR_MCAST_GROUP]), 4);
	}
	if (a[IPVS_DAEMON_ATTR_MCAST_GROUP6]) {
		daemon->group_family = AF_INET6;
		memcpy(daemon->group, value_of(a[IPVS_DAEMON_ATTR_MCAST_GROUP6]), 16);
	}
	if (a[IPVS_DAEMON_ATTR_MCAST_PORT])
		daemon->port = get_u16(a[IPVS_DAEMON_ATTR_MCAST_PORT]);
	if (a[IPVS_DAEMON_ATTR_MCAST_TTL])
		daemon->ttl = get_u8(a[IPVS_DAEMON_ATTR_MCAST_TTL]);
	return 0;
}

int pmm_decode_family(const struct pmm_message *message, uint16_t *family_id)
{
	static const uint8_t least[TYPES] = { [CTRL_ATTR_FAMILY_ID] = 2 };
	const struct nlattr *a[TYPES];
	uint16_t found;

	if (!message->attributes || parse(a, message->attributes, message->attributes_length, least) < 0 ||
	    !a[CTRL_ATTR_FAMILY_ID])
		return -EBADMSG;
	found = get_u16(a[CTRL_ATTR_FAMILY_ID]);
	if (found <= GENL_ID_CTRL) /* netlink's own messages, and the controller */
		return -EBADMSG;
	*family_id = found;
	return 0;
}

int pmm_decode_metric(const struct pmm_message *message, struct pmm_metric *metric)
{
	static const uint8_t least[TYPES] = { [TCP_METRICS_ATTR_ADDR_IPV4] = 4, [TCP_METRICS_ATTR_ADDR_IPV6] = 16 };
	const struct nlattr *a[TYPES];
	const struct nlattr *values[TYPES]; /* an attribute's number is its index in the enum, and one */
	const struct nlattr *nest;
	uint64_t age;

	if (!message->attributes || parse(a, message->attributes, message->attributes_length, least) < 0)
		return -EBADMSG;
	memset(metric, 0, sizeof(*metric));
	if (a[TCP_METRICS_ATTR_ADDR_IPV6])
		metric->family = AF_INET6;
	else if (a[TCP_METRICS_ATTR_ADDR_IPV4])
		metric->family = AF_INET;
	else
		return -EBADMSG;
	copy_address(metric->address, metric->family,
		     a[metric->family == AF_INET6 ? TCP_METRICS_ATTR_ADDR_IPV6 : TCP_METRICS_ATTR_ADDR_IPV4]);
	age = number(a[TCP_METRICS_ATTR_AGE]);
	metric->age_ms = age < UINT32_MAX ? (uint32_t)age : UINT32_MAX;
	nest = a[TCP_METRICS_ATTR_VALS];
	if (!nest) /* a row that is there for TCP Fast Open only */
		return 0;
	if (parse(values, value_of(nest), size_of(nest), any_length) < 0)
		return -EBADMSG;
	metric->rtt = (uint32_t)number(values[TCP_METRIC_RTT_US + 1]);
	metric->deviation = (uint32_t)number(values[TCP_METRIC_RTTVAR_US + 1]);
	return 0;
}
