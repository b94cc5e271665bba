/* Makes its parent the tracer of one thread and exits. Only the tracer can reap that thread (ptrace(2)). */
#include <pthread.h>
#include <sys/ptrace.h>

static void *be_traced(void *nothing) {
    ptrace(PTRACE_TRACEME, 0, 0, 0);
    return nothing;
}

int main(void) {
    pthread_t thread;
    return pthread_create(&thread, 0, be_traced, 0) || pthread_join(thread, 0);
}
