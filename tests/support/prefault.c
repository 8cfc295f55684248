/* Preloaded into what tests start in user-mode-linux, where a page fault takes 50 us: Python's arenas get their pages in one
 * call. A command then starts a fifth sooner. */
#define _GNU_SOURCE
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { ARENA_BYTES = 1 << 20 }; /* ARENA_SIZE in CPython's obmalloc */

void *mmap64(void *address, size_t bytes, int protection, int flags, int descriptor, off64_t offset)
{
	if (bytes == ARENA_BYTES && (flags & MAP_ANONYMOUS))
		flags |= MAP_POPULATE;
	return (void *)syscall(SYS_mmap, address, bytes, (long)protection, (long)flags, (long)descriptor, offset);
}
