/* Goes on without its first thread, which has no namespaces any more then. */
#include <pthread.h>
#include <unistd.h>

static void *rest(void *nothing) {
    sleep(1000);
    return nothing;
}

int main(void) {
    pthread_t thread;
    if (pthread_create(&thread, 0, rest, 0)) {
        return 1;
    }
    pthread_exit(0);
}
