/* SPDX-License-Identifier: Apache-2.0
 * Reading the table: one dump of the services, and one of the destinations of each.
 *
 * One socket can have one dump under way (a second is answered EBUSY), and several sockets are no faster: so one after
 * the other, two system calls each.
 *
 * The kernel goes on with a dump by the number of rows it has sent (cb->args[0] in ip_vs_genl_dump_dests and
 * ip_vs_genl_dump_services), and does not say when they moved meanwhile (NLM_F_DUMP_INTR). So between two datagrams
 *  - a row that is added in front of them makes the last one come again: a key that is there twice, and the dump is made
 *    again;
 *  - a row among them that is removed hides the next one. That shows in nothing: what is absent here may exist, and who adds
 *    it is told EEXIST;
 *  - a kernel that resizes its service table reorders the rows, though never within a datagram (svc_resize_sem). Their number
 *    stays, so for each one that is missed another comes twice, and the dump is made again. */
#include "pmm_internal.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* Counters lie beside their rows and cannot follow a sort. */
enum { AS_LISTED = PMM_DUMP_KERNEL_ORDER | PMM_DUMP_COUNTERS };

struct dump {
	struct pmm_socket *s;
	uint32_t flags;
	uint32_t features;
	uint32_t service_count;
	uint32_t destination_count;
	const struct pmm_service *only; /* a key, or NULL for the whole table */
	uint8_t family;                 /* of the service whose destinations are being read */
};

/* Make room for one row more in two parallel arrays. */
static int grow(void **records, struct pmm_counters **counters, uint32_t *size, uint32_t wanted, size_t record, uint32_t limit,
		bool with_counters)
{
	uint32_t before = *size;
	uint32_t after = before;
	int error = pmm_resize(records, &after, wanted, record, limit);

	if (error)
		return error;
	if (with_counters && (after != before || !*counters)) {
		void *moved = realloc(*counters, after * sizeof(**counters));

		if (!moved)
			return -ENOMEM;
		*counters = moved;
	} else if (after != before) {
		free(*counters); /* of another size now; made again when asked for */
		*counters = NULL;
	}
	*size = after;
	return 0;
}

static int add_service(void *context, const struct pmm_message *message)
{
	struct dump *dump = context;
	struct pmm_socket *s = dump->s;
	bool counters = dump->flags & PMM_DUMP_COUNTERS;
	uint32_t at = dump->service_count;
	void *records = s->services;
	int error = grow(&records, &s->service_counters, &s->services_size, at + 1, sizeof(*s->services), PMM_SERVICES_MAX,
			 counters);

	s->services = records;
	if (error)
		return error;
	error = pmm_decode_service(message, &s->services[at], counters ? &s->service_counters[at] : NULL, &dump->features);
	if (!error)
		dump->service_count++;
	return error;
}

static int add_destination(void *context, const struct pmm_message *message)
{
	struct dump *dump = context;
	struct pmm_socket *s = dump->s;
	bool counters = dump->flags & PMM_DUMP_COUNTERS;
	uint32_t at = dump->destination_count;
	void *records = s->destinations;
	int error = grow(&records, &s->destination_counters, &s->destinations_size, at + 1, sizeof(*s->destinations),
			 PMM_DESTINATIONS_MAX, counters);

	s->destinations = records;
	if (error)
		return error;
	error = pmm_decode_destination(message, dump->family, &s->destinations[at],
				       counters ? &s->destination_counters[at] : NULL, &dump->features);
	if (!error)
		dump->destination_count++;
	return error;
}

/* Whether a key is there twice (-EINTR), in rows that are to stay as the kernel lists them. */
static int check(const void *rows, uint32_t count, size_t size, int (*sort)(void *rows, uint32_t count))
{
	void *copy;
	int error;

	if (count < 2)
		return 0;
	copy = malloc(count * size);
	if (!copy)
		return -ENOMEM;
	memcpy(copy, rows, count * size);
	error = sort(copy, count);
	free(copy);
	return error;
}

static int read_services(struct dump *dump)
{
	struct pmm_socket *s = dump->s;
	int error = pmm_encode_get(s->message, s->family_id, ++s->sequence, IPVS_CMD_GET_SERVICE, dump->only ? 0 : NLM_F_DUMP,
				   dump->only);

	dump->service_count = 0;
	if (!error)
		error = pmm_request(s, add_service, dump);
	if (error)
		return error;
	if (dump->flags & AS_LISTED)
		return check(s->services, dump->service_count, sizeof(*s->services), pmm_sort_services);
	return pmm_sort_services(s->services, dump->service_count);
}

static int read_destinations(struct dump *dump, uint32_t index)
{
	struct pmm_socket *s = dump->s;
	uint32_t first = dump->destination_count;
	uint32_t count;
	int error = pmm_encode_get(s->message, s->family_id, ++s->sequence, IPVS_CMD_GET_DEST, NLM_F_DUMP, &s->services[index]);

	dump->family = s->services[index].family;
	if (!error)
		error = pmm_request(s, add_destination, dump);
	count = dump->destination_count - first;
	if (!error && dump->flags & AS_LISTED)
		error = check(s->destinations + first, count, sizeof(*s->destinations), pmm_sort_destinations);
	else if (!error)
		error = pmm_sort_destinations(s->destinations + first, count);
	if (error)
		dump->destination_count = first;
	else
		s->services[index].destinations = count;
	return error;
}

int pmm_dump(struct pmm_socket *s, const struct pmm_service *only, uint32_t flags, struct pmm_table *out)
{
	struct dump dump = { .s = s, .flags = flags, .only = only };
	int error = -EINTR;

	memset(out, 0, sizeof(*out));
	s->texts[0] = '\0';
	for (int tries = 0; error == -EINTR && tries < PMM_DUMP_TRIES; tries++)
		error = read_services(&dump);
	for (uint32_t i = 0; !error && !(flags & PMM_DUMP_SERVICES) && i < dump.service_count; i++) {
		error = -EINTR;
		for (int tries = 0; error == -EINTR && tries < PMM_DUMP_TRIES; tries++)
			error = read_destinations(&dump, i);
	}
	if (error)
		return error;
	out->services = s->services;
	out->destinations = s->destinations;
	out->service_counters = flags & PMM_DUMP_COUNTERS ? s->service_counters : NULL;
	out->destination_counters = flags & PMM_DUMP_COUNTERS ? s->destination_counters : NULL;
	out->service_count = dump.service_count;
	out->destination_count = dump.destination_count;
	out->features = dump.features;
	out->has_services = dump.service_count > 0;
	out->has_destinations = dump.destination_count > 0;
	return 0;
}
