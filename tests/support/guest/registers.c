/* Linked into the fetched user-mode-linux. At each system call and page fault of a guest's process, that kernel reads the
 * vector registers and writes them back (userspace() in arch/um/os-Linux/skas/process.c). Most writes change nothing, and they
 * take a sixth of a system call's time. This leaves those out. */
#define _GNU_SOURCE
#include "faults.h"

#include <dlfcn.h>
#include <elf.h>
#include <linux/ptrace.h>
#include <signal.h>
#include <stdbool.h>
#include <string.h>
#include <sys/types.h>
#include <sys/uio.h>

#define VECTORS ((void *)NT_X86_XSTATE)

enum { STATE_MAX_BYTES = 1 << 14 /* 11,008 with AMX */, SLOTS = 64 };

/* The registers of a stopped process, as user-mode-linux last read or wrote
 * them. */
static struct registers {
	pid_t pid;
	bool is_unwritten;
	size_t bytes;
	char state[STATE_MAX_BYTES];
} slots[SLOTS];

static ptrace_call *real_ptrace;

__attribute__((constructor)) static void find_ptrace(void)
{
	real_ptrace = dlsym(RTLD_NEXT, "ptrace");
}

static void remember(struct registers *known, pid_t pid, const struct iovec *state, bool is_unwritten)
{
	known->pid = pid;
	known->is_unwritten = is_unwritten;
	known->bytes = state->iov_len;
	memcpy(known->state, state->iov_base, state->iov_len);
}

/* A buffer may be longer than the state: the host ignores the rest
 * (ptrace_regset() in kernel/ptrace.c). */
static bool is_same(const struct registers *known, pid_t pid, const struct iovec *state)
{
	return known->pid == pid && known->bytes <= state->iov_len && !memcmp(known->state, state->iov_base, known->bytes);
}

long ptrace(int request, pid_t pid, void *address, void *data)
{
	struct registers *known = &slots[(unsigned)pid % SLOTS];
	const struct iovec *state = data;

	if (request == PTRACE_GETREGS || request == PTRACE_SETREGS || request == PTRACE_GETSIGINFO) {
		long result = real_ptrace(request, pid, address, data);
		note_reply(request, data);
		return result;
	}
	if (request == PTRACE_CONT && data == (void *)SIGSEGV && answer_fault(pid, real_ptrace))
		return 0;
	/* This only runs the kernel's own stub, which is compiled without vector instructions (arch/x86/Makefile.um). */
	if (request == PTRACE_CONT && !data)
		return real_ptrace(request, pid, address, data);
	if (request == PTRACE_GETREGSET && address == VECTORS && known->pid == pid && known->bytes <= state->iov_len) {
		memcpy(state->iov_base, known->state, known->bytes);
		((struct iovec *)data)->iov_len = known->bytes;
		return 0;
	}
	if (request == PTRACE_SETREGSET && address == VECTORS && state->iov_len <= STATE_MAX_BYTES) {
		if (!is_same(known, pid, state))
			remember(known, pid, state, true);
		return 0;
	}
	if (known->pid == pid) {
		known->pid = 0;
		/* PTRACE_CONT runs the kernel's own signal handler, and the registers are written again after that. */
		if (known->is_unwritten && request != PTRACE_CONT && pid != 0 &&
		    real_ptrace(PTRACE_SETREGSET, pid, VECTORS, &(struct iovec){ known->state, known->bytes }) != 0)
			return -1;
	}
	long result = real_ptrace(request, pid, address, data);
	if (result == 0 && request == PTRACE_GETREGSET && address == VECTORS && state->iov_len <= STATE_MAX_BYTES)
		remember(known, pid, state, false);
	return result;
}
