/* Preloaded into the tests' programs in user-mode-linux, where a system call takes 20 us and a page fault 70. A page costs
 * only 3 us if it is asked for together with others, so this asks for Python's memory in large pieces. */
#define _GNU_SOURCE
#include <malloc.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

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

/* For a forked daemon. It would fault on most of its parent's pages: once to read each, and once more to write it. */
void copy_inherited_memory(void)
{
	FILE *maps = fopen("/proc/self/maps", "re");
	uintptr_t begin, end;
	char access[5];

	if (!maps)
		return;
	while (fscanf(maps, "%lx-%lx %4s%*[^\n]", &begin, &end, access) == 3)
		if (access[1] == 'w' && access[3] == 'p')
			populate(begin, end);
	fclose(maps);
}
