/* Linked into the fetched user-mode-linux. When all of a guest's processes wait, that kernel sleeps until its next timer
 * (os_idle_sleep() in arch/um/os-Linux/time.c). This moves its clock forward instead, so that waiting takes no real time.
 *
 * It does so only while the guest has the file /run/guest/skips-waits. On the host, that directory is this process's HOME. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { SECOND_NS = 1000000000 };

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_timer_gettime)(timer_t, struct itimerspec *);
static int (*real_sigsuspend)(const sigset_t *);
static char switch_path[PATH_MAX];
static int64_t skipped_ns, until_timer_ns;

__attribute__((constructor)) static void find_calls(void)
{
	real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
	real_timer_gettime = dlsym(RTLD_NEXT, "timer_gettime");
	real_sigsuspend = dlsym(RTLD_NEXT, "sigsuspend");
	if (getenv("HOME"))
		snprintf(switch_path, sizeof switch_path, "%s/skips-waits", getenv("HOME"));
}

/* All of the guest's clocks come from here. */
int clock_gettime(clockid_t clock, struct timespec *time)
{
	int result = real_clock_gettime(clock, time);
	int64_t ns = time->tv_nsec + skipped_ns;

	*time = (struct timespec){ time->tv_sec + ns / SECOND_NS, ns % SECOND_NS };
	return result;
}

/* The kernel has one timer. It blocks that timer's signal and asks for the time left, just before each sleep. */
int timer_gettime(timer_t timer, struct itimerspec *state)
{
	int result = real_timer_gettime(timer, state);

	until_timer_ns = state->it_value.tv_sec * SECOND_NS + state->it_value.tv_nsec;
	return result;
}

int sigsuspend(const sigset_t *mask)
{
	if (access(switch_path, F_OK) == 0) {
		skipped_ns += until_timer_ns;
		until_timer_ns = 0;
		raise(SIGALRM); /* It ends the sleep at once, and the kernel then sets its timer anew. */
	}
	return real_sigsuspend(mask);
}
