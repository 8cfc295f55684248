/* Preloaded into keepalived, which ends at once on a kernel without IPVS. If netlink has no IPVS, keepalived falls back on
 * socket options. Here it finds an empty table that accepts every change. All other options go to the kernel. */
#define _GNU_SOURCE
#include <netinet/in.h>

#include <fcntl.h>
#include <linux/ip_vs.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#define IPVS_VERSION 0x010201 /* 1.2.1, which every current kernel reports */

/* Appends a byte to the file that IPVS_STAND_IN_TALLY names. That is one system call, as adding a destination is. */
static int count_destination(void)
{
	static int tally = -1;

	if (tally < 0)
		tally = open(getenv("IPVS_STAND_IN_TALLY"), O_WRONLY | O_APPEND | O_CLOEXEC);
	return write(tally, "+", 1) == 1 ? 0 : -1;
}

int setsockopt(int fd, int level, int option, const void *value, socklen_t length)
{
	if (level == IPPROTO_IP && option == IP_VS_SO_SET_ADDDEST)
		return count_destination();
	if (level == IPPROTO_IP && option >= IP_VS_BASE_CTL && option <= IP_VS_SO_SET_MAX)
		return 0;
	return (int)syscall(SYS_setsockopt, fd, level, option, value, length);
}

int getsockopt(int fd, int level, int option, void *value, socklen_t *length)
{
	if (level != IPPROTO_IP || option < IP_VS_BASE_CTL || option > IP_VS_SO_GET_MAX)
		return (int)syscall(SYS_getsockopt, fd, level, option, value, length);
	memset(value, 0, *length);
	if (option == IP_VS_SO_GET_INFO)
		((struct ip_vs_getinfo *)value)->version = IPVS_VERSION;
	return 0;
}
