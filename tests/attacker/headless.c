/* Keeps running after its main thread has exited and lost its namespaces. */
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
