// A service that writes numbered blocks to each file on its command line. It starts in no time,
// even under emulation. Each request and each reply is one line:
//
//   write FIRST COUNT   writes blocks, and replies "ok" once they are durable
//   list                replies with one digit for each block: 1 if it is intact in all files
//   host                replies with the host name, which identifies the task

#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <libgen.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

enum { PORT = 7000, BLOCK_BYTES = 4096, BATCH_BLOCKS = 256, MAX_FILES = 2 };

static char **paths;
static int files[MAX_FILES], file_count;

// Returns the contents of a block. They are never all zeros, and differ from every other block.
static const void *contents(uint64_t number) {
    static uint64_t words[BLOCK_BYTES / sizeof(uint64_t)];
    for (size_t index = 0; index < BLOCK_BYTES / sizeof(uint64_t); index++)
        words[index] = (number + 1) << 16 | index;
    return words;
}

static void write_blocks(uint64_t first, uint64_t count) {
    for (int file = 0; file < file_count; file++) {
        for (uint64_t number = first; number < first + count; number++)
            if (pwrite(files[file], contents(number), BLOCK_BYTES, number * BLOCK_BYTES) != BLOCK_BYTES)
                err(1, "cannot write %s", paths[file]);
        if (fdatasync(files[file]))
            err(1, "cannot flush %s", paths[file]);
    }
    puts("ok");
}

// Clears the digits of the batch's blocks that a file lacks. The page cache would hide damage.
static void check_batch(const char *path, uint64_t first, char *digits) {
    static _Alignas(BLOCK_BYTES) char blocks[BATCH_BLOCKS][BLOCK_BYTES];
    int file = open(path, O_RDONLY | O_DIRECT);
    ssize_t length = pread(file, blocks, sizeof blocks, first * BLOCK_BYTES);
    if (length < 0)
        err(1, "cannot read %s", path);
    close(file);

    for (int index = 0; index < BATCH_BLOCKS; index++)
        if (index >= length / BLOCK_BYTES || memcmp(blocks[index], contents(first + index), BLOCK_BYTES))
            digits[index] = '0';
}

static void list_blocks(void) {
    struct stat status;
    if (fstat(files[0], &status))
        err(1, "cannot inspect %s", paths[0]);

    for (off_t first = 0; first * BLOCK_BYTES < status.st_size; first += BATCH_BLOCKS) {
        char digits[BATCH_BLOCKS];
        memset(digits, '1', sizeof digits);
        for (int file = 0; file < file_count; file++)
            check_batch(paths[file], first, digits);
        fwrite(digits, 1, sizeof digits, stdout);
    }
    puts("");
}

static void serve(int connection) {
    char line[256];
    unsigned long first, count;
    dup2(connection, STDIN_FILENO);
    dup2(connection, STDOUT_FILENO);

    while (fgets(line, sizeof line, stdin)) {
        if (sscanf(line, "write %lu %lu", &first, &count) == 2)
            write_blocks(first, count);
        else if (!strcmp(line, "list\n"))
            list_blocks();
        else if (!gethostname(line, sizeof line))
            puts(line);
        fflush(stdout);
    }
}

int main(int argc, char **argv) {
    paths = argv + 1;
    file_count = argc - 1;
    if (file_count < 1 || file_count > MAX_FILES)
        errx(2, "usage: ledger FILE [FILE]");

    for (int file = 0; file < file_count; file++) {
        files[file] = open(paths[file], O_WRONLY | O_CREAT, 0600);
        if (files[file] < 0 || fsync(open(dirname(strdupa(paths[file])), O_RDONLY)))
            err(1, "cannot create %s", paths[file]);
    }

    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(PORT)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, SOMAXCONN))
        err(1, "cannot listen");

    signal(SIGCHLD, SIG_IGN);
    for (;;) {
        int connection = accept(listener, NULL, NULL);
        if (connection >= 0 && fork() == 0) {
            serve(connection);
            return 0;
        }
        close(connection);
    }
}
