/* Preloaded into the tests' programs in user-mode-linux, where a system call takes 20 us and a page fault 70. With it, Python
 * starts a third sooner. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <malloc.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <x86intrin.h>

/* Memory: a page costs 3 us if it is asked for together with others. */

enum {
	PAGE_BYTES = 4096,
	ARENA_BYTES = 1 << 20, /* ARENA_SIZE in CPython's obmalloc */
	HEAP_BYTES = 4 << 20,  /* about what a command uses */
};

void *mmap64(void *address, size_t bytes, int protection, int flags, int descriptor, off64_t offset)
{
	if (bytes == ARENA_BYTES && (flags & MAP_ANONYMOUS))
		flags |= MAP_POPULATE;
	return (void *)syscall(SYS_mmap, address, bytes, (long)protection, (long)flags, (long)descriptor, offset);
}

static void populate(uintptr_t begin, uintptr_t end)
{
	begin -= begin % PAGE_BYTES;
	madvise((void *)begin, end - begin, MADV_POPULATE_WRITE); /* if it fails, the pages come by faults */
}

extern void Py_Initialize(void) __attribute__((weak));
extern char __data_start[] __attribute__((weak)), _end[] __attribute__((weak));

__attribute__((constructor)) static void populate_python(void)
{
	if (!Py_Initialize)
		return;
	populate((uintptr_t)__data_start, (uintptr_t)_end);
	mallopt(M_TOP_PAD, HEAP_BYTES);
	uintptr_t heap = (uintptr_t)sbrk(0);
	void *volatile first = malloc(1); /* makes the heap */
	free(first);
	populate(heap, (uintptr_t)sbrk(0));
}

/* Time: this kernel's vDSO makes a system call for it (arch/x86/um/vdso/um_vdso.c), and Python asks at every lock. Between two
 * readings it is estimated from the processor's time stamp counter: never ahead of the kernel, and for 2 ms at most. */

enum { SECOND_NS = 1000000000, ESTIMATED_TICKS = 4000000 /* at 2 GHz */, CALIBRATION_NS = 10000000 };

static _Thread_local struct {
	int64_t first_ns, last_ns;
	uint64_t before_first, after_last; /* the counter around these readings, so that the rate is never too high */
	double ns_per_tick;
} readings;

/* The last time given to any Python of this guest: estimates lag by different amounts, and tests compare them. */
static _Atomic int64_t *latest_ns;

__attribute__((constructor)) static void share_latest(void)
{
	int file = Py_Initialize ? open("/dev/shm/guest-clock", O_RDWR | O_CREAT, 0666) : -1;
	if (file < 0)
		return;
	fchmod(file, 0666); /* tests start programs as other users */
	void *shared = MAP_FAILED;
	if (ftruncate(file, sizeof *latest_ns) == 0)
		shared = mmap(NULL, sizeof *latest_ns, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
	latest_ns = shared == MAP_FAILED ? NULL : shared;
	close(file);
}

static int64_t monotonic_ns(void)
{
	uint64_t ticks = __rdtsc();
	if (readings.ns_per_tick > 0 && ticks - readings.after_last < ESTIMATED_TICKS)
		return readings.last_ns + (int64_t)((double)(ticks - readings.after_last) * readings.ns_per_tick);
	struct timespec time;
	syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &time);
	readings.after_last = __rdtsc();
	readings.last_ns = time.tv_sec * SECOND_NS + time.tv_nsec;
	if (!readings.first_ns) {
		readings.first_ns = readings.last_ns;
		readings.before_first = ticks;
	}
	int64_t span_ns = readings.last_ns - readings.first_ns;
	if (span_ns > CALIBRATION_NS)
		readings.ns_per_tick = (double)span_ns / (double)(readings.after_last - readings.before_first);
	return readings.last_ns;
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
	if (clock != CLOCK_MONOTONIC || !latest_ns)
		return (int)syscall(SYS_clock_gettime, clock, time);
	int64_t estimate = monotonic_ns(), latest = *latest_ns, now;
	do
		now = estimate > latest ? estimate : latest + 1;
	while (!atomic_compare_exchange_weak(latest_ns, &latest, now));
	*time = (struct timespec){ now / SECOND_NS, now % SECOND_NS };
	return 0;
}
