/* Linked into the fetched user-mode-linux. The host tells that kernel the address of a page fault, but not whether it was a
 * read or a write. To learn that, the kernel runs a signal handler in the process (get_skas_faultinfo() in
 * arch/um/os-Linux/skas/process.c), which takes a third of a fault's time. An instruction with one operand in memory always
 * gives the same answer, so this remembers the answers by instruction. */
#define _GNU_SOURCE
#include "faults.h"

#include <dlfcn.h>
#include <errno.h>
#include <linux/ptrace.h>
#include <signal.h>
#include <stdint.h>
#include <string.h>
#include <sys/user.h>
#include <sys/wait.h>

enum {
	PAGE_FAULT = 14, /* the processor's exception, with these bits in its error code: */
	USER = 4,
	FETCH = 16,
	INSTRUCTION_MAX_BYTES = 15,
	PROCESS_SLOTS = 4096,
	ANSWER_BITS = 16,
};

/* arch/x86/um/shared/sysdep/faultinfo_64.h. The handler writes it to the page that the process got at its clone(). */
struct fault {
	int error_code;
	unsigned long address;
	int exception;
};

static struct process {
	pid_t pid;
	struct fault *fault;
} processes[PROCESS_SLOTS];

static struct answer {
	uint64_t instruction; /* its first eight bytes */
	int error_code;
} answers[1 << ANSWER_BITS];

static int (*real_clone)(int (*)(void *), void *, int, void *);
static pid_t (*real_waitpid)(pid_t, int *, int);
static unsigned long instruction_pointer;
static siginfo_t signal_information;
static pid_t answered_pid;
static struct fault *awaited;
static uint64_t awaited_instruction;

__attribute__((constructor)) static void find_calls(void)
{
	real_clone = dlsym(RTLD_NEXT, "clone");
	real_waitpid = dlsym(RTLD_NEXT, "waitpid");
}

int clone(int (*function)(void *), void *stack, int flags, void *argument, ...)
{
	int pid = real_clone(function, stack, flags, argument);

	if (pid > 0)
		processes[pid % PROCESS_SLOTS] = (struct process){ pid, argument };
	return pid;
}

static struct answer *answer_of(uint64_t instruction)
{
	return &answers[instruction * 0x9e3779b97f4a7c15 >> (64 - ANSWER_BITS)]; /* Fibonacci hashing */
}

/* movs, pop, push and call can read one place and write another. */
static bool may_have_two_operands(uint64_t instruction)
{
	static const char prefixes[] = "\x26\x2e\x36\x3e\x64\x65\x66\x67\xf0\xf2\xf3";

	while (memchr(prefixes, instruction & 0xff, sizeof prefixes - 1) || (instruction & 0xf0) == 0x40)
		instruction >>= 8;
	return memchr("\xa4\xa5\x8f\xff", instruction & 0xff, 5); /* The final zero stands for eight prefixes. */
}

void note_reply(int request, const void *data)
{
	if (request == PTRACE_GETREGS)
		instruction_pointer = ((const struct user_regs_struct *)data)->rip;
	if (request == PTRACE_GETSIGINFO)
		signal_information = *(const siginfo_t *)data;
}

bool answer_fault(pid_t pid, ptrace_call *real_ptrace)
{
	const struct process *process = &processes[pid % PROCESS_SLOTS];
	unsigned long address = (unsigned long)signal_information.si_addr;
	int error_code = USER | FETCH;

	if (process->pid != pid)
		return false;
	if (signal_information.si_code != SEGV_MAPERR && signal_information.si_code != SEGV_ACCERR)
		return false;
	if (address != instruction_pointer) {
		if (address - instruction_pointer < INSTRUCTION_MAX_BYTES)
			return false;
		errno = 0;
		uint64_t instruction = real_ptrace(PTRACE_PEEKTEXT, pid, (void *)instruction_pointer, NULL);
		if (errno || may_have_two_operands(instruction))
			return false;
		if (answer_of(instruction)->instruction != instruction) {
			awaited = process->fault;
			awaited_instruction = instruction;
			return false;
		}
		error_code = answer_of(instruction)->error_code;
	}
	*process->fault = (struct fault){ error_code, address, PAGE_FAULT };
	answered_pid = pid;
	return true;
}

/* The handler ends with a breakpoint, for which the kernel waits. */
pid_t waitpid(pid_t pid, int *status, int options)
{
	if (answered_pid && pid == answered_pid) {
		answered_pid = 0;
		*status = W_STOPCODE(SIGTRAP);
		return pid;
	}
	pid_t result = real_waitpid(pid, status, options);
	if (awaited && result > 0) {
		if (*status == W_STOPCODE(SIGTRAP) && awaited->exception == PAGE_FAULT)
			*answer_of(awaited_instruction) = (struct answer){ awaited_instruction, awaited->error_code };
		awaited = NULL;
	}
	return result;
}
