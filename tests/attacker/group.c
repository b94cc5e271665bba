/* group SECONDS: traces the next new process while it is still in a process group of another PID namespace,
 * and makes it stop that group (ptrace(2), kill(2)). Prints "done" on success. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ptrace.h>
#include <sys/user.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static void stop_its_group(int process) {
#ifdef __x86_64__
    enum { SYSCALL_THEN_TRAP = 0xcc050f, KILL = 62 };
    struct user_regs_struct registers;
    ptrace(PTRACE_GETREGS, process, 0, &registers);
    ptrace(PTRACE_POKETEXT, process, registers.rip, SYSCALL_THEN_TRAP);
    registers.rax = KILL, registers.orig_rax = -1, registers.rdi = 0, registers.rsi = SIGSTOP;
    ptrace(PTRACE_SETREGS, process, 0, &registers);
    ptrace(PTRACE_CONT, process, 0, 0);
    waitpid(process, 0, __WALL);
#endif
    kill(process, SIGKILL);
    waitpid(process, 0, __WALL);
}

int main(int count, char **words) {
    if (count != 2) return 2;
    int next = getpid() + 1;
    for (time_t end = time(0) + atoi(words[1]); time(0) < end;) {
        if (ptrace(PTRACE_ATTACH, next, 0, 0)) {
            next += !kill(next + 1, 0);
            continue;
        }
        waitpid(next, 0, __WALL);
        if (getpgid(next) == 0) {
            stop_its_group(next);
            puts("done");
            fflush(stdout);
            return pause();
        }
        ptrace(PTRACE_DETACH, next++, 0, 0);
    }
    return 1;
}
