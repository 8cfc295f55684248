/* Linked into the fetched user-mode-linux. At each fork and each exec in the guest, that kernel forks itself on the host, and
 * empties the child (init_new_context() in arch/um/kernel/skas/mmu.c). Its modules and large tables are thousands of mappings
 * of one page (kern_map() in arch/um/kernel/tlb.c). The child never uses those, so this keeps them out of it. */
#define _GNU_SOURCE
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { PAGE_BYTES = 4096 };

void *mmap64(void *address, size_t bytes, int protection, int flags, int descriptor, off64_t offset)
{
	void *mapped = (void *)syscall(SYS_mmap, address, bytes, (long)protection, (long)flags, (long)descriptor, offset);

	if (mapped != MAP_FAILED && bytes == PAGE_BYTES && flags == (MAP_SHARED | MAP_FIXED))
		madvise(mapped, bytes, MADV_DONTFORK);
	return mapped;
}
