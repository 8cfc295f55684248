/* What the ptrace() of registers.c asks of faults.c. */
#include <stdbool.h>
#include <sys/types.h>

typedef long ptrace_call(int, pid_t, void *, void *);

void note_reply(int request, const void *data);
/* Whether it has done the work of the process's handler of SIGSEGV, which then need not run. */
bool answer_fault(pid_t pid, ptrace_call *real_ptrace);
