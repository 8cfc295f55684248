/* Preloaded into the tests' programs in user-mode-linux, where a system call takes 20 us and a page fault 70. A page costs
 * only 3 us if it is asked for together with others, so this asks for the memory of Python and nft in large pieces. */
#define _GNU_SOURCE
#include <errno.h>
#include <malloc.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum {
	PAGE_BYTES = 4096,
	ARENA_BYTES = 1 << 20,       /* ARENA_SIZE in CPython's obmalloc */
	PYTHON_HEAP_BYTES = 4 << 20, /* about what a command uses */
	NFT_HEAP_BYTES = 1 << 20,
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

static char preload_variable[256];

static void populate_heap(int bytes)
{
	mallopt(M_TOP_PAD, bytes);
	uintptr_t heap = (uintptr_t)sbrk(0);
	void *volatile first = malloc(1); /* makes the heap */
	free(first);
	populate(heap, (uintptr_t)sbrk(0));
}

__attribute__((constructor)) static void begin(void)
{
	if (getenv("LD_PRELOAD"))
		snprintf(preload_variable, sizeof preload_variable, "LD_PRELOAD=%s", getenv("LD_PRELOAD"));
	if (Py_Initialize) {
		populate((uintptr_t)__data_start, (uintptr_t)_end);
		populate_heap(PYTHON_HEAP_BYTES);
	} else if (strcmp(program_invocation_short_name, "nft") == 0) {
		populate_heap(NFT_HEAP_BYTES);
	}
}

/* The daemon gives nft an environment of its own (pyminuteman/host/tools.py), which would lack this library. */
int execve(const char *path, char *const words[], char *const variables[])
{
	bool runs_nft = false;
	size_t count = 0;

	for (char *const *word = words; *word; word++)
		runs_nft |= strcmp(*word, "/usr/sbin/nft") == 0;
	if (!runs_nft || !variables || !preload_variable[0])
		return (int)syscall(SYS_execve, path, words, variables);
	while (variables[count])
		count++;
	char *more[count + 2]; /* on the stack, because this may be the child of a vfork */
	more[0] = preload_variable;
	memcpy(more + 1, variables, (count + 1) * sizeof *more);
	return (int)syscall(SYS_execve, path, words, more);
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
