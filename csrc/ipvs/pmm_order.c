/* SPDX-License-Identifier: Apache-2.0
 * Tables in the one order in which they are kept and compared: by key, and no key twice. */
#include "pmm_internal.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

typedef int compare(const void *a, const void *b);

static int compare_services(const void *a, const void *b)
{
	return memcmp(a, b, PMM_SERVICE_KEY_SIZE);
}

static int compare_destinations(const void *a, const void *b)
{
	return memcmp(a, b, PMM_DESTINATION_KEY_SIZE);
}

static int sort(void *rows, uint32_t count, size_t size, compare *order)
{
	const uint8_t *row = rows;

	if (count < 2)
		return 0;
	qsort(rows, count, size, order);
	for (uint32_t i = 1; i < count; i++, row += size)
		if (order(row, row + size) == 0)
			return -EINTR;
	return 0;
}

int pmm_sort_services(void *services, uint32_t count)
{
	return sort(services, count, sizeof(struct pmm_service), compare_services);
}

/* The kernel puts each new destination in front, so what was added in order comes out backwards: turning it round is all
 * there is to do in the usual case. */
int pmm_sort_destinations(void *destinations, uint32_t count)
{
	struct pmm_destination *rows = destinations;
	bool falling = true, rising = true;

	for (uint32_t i = 1; i < count && (falling || rising); i++) {
		int order = compare_destinations(&rows[i - 1], &rows[i]);

		falling = falling && order > 0;
		rising = rising && order < 0;
	}
	if (rising)
		return 0;
	if (!falling)
		return sort(rows, count, sizeof(*rows), compare_destinations);
	for (uint32_t i = 0; i < count / 2; i++) {
		struct pmm_destination row = rows[i];

		rows[i] = rows[count - 1 - i];
		rows[count - 1 - i] = row;
	}
	return 0;
}

int pmm_arrange(const struct pmm_service *services, uint32_t count, struct pmm_destination *destinations)
{
	for (uint32_t i = 0; i < count; i++) {
		const struct pmm_service *service = &services[i];

		if (i > 0 && compare_services(service - 1, service) >= 0)
			return -EINVAL;
		if (pmm_sort_destinations(destinations, service->destinations) < 0)
			return -EINVAL;
		/* Only a tunnel leads to the other address family. */
		for (uint32_t row = 0; row < service->destinations; row++, destinations++)
			if (destinations->family != service->family && destinations->forwarding != IP_VS_CONN_F_TUNNEL)
				return -EINVAL;
	}
	return 0;
}
