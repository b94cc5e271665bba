/* Has who started it trace one of its threads, and ends: nobody else can reap that thread (ptrace(2)). */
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
