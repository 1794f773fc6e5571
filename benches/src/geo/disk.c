// A server that times file operations in /data. A request is the line "OPERATION COUNT THREADS",
// and the response is the number of seconds.
#include <arpa/inet.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <time.h>
#include <unistd.h>

enum { BLOCK = 4096, MIB = 1 << 20, THREADS_MAX = 64 };

static char buffer[MIB];
static long count;

static void check(int is_ok, const char *what) {
    if (!is_ok) {
        perror(what);
        exit(1);
    }
}

static int open_file(const char *name, long number) {
    char path[64];
    snprintf(path, sizeof path, "/data/%s-%ld", name, number);
    int file = open(path, O_RDWR | O_CREAT, 0600);
    check(file >= 0, path);
    return file;
}

// Overwrites one block and flushes it, as a database does with its log.
static void *flush(void *number) {
    char block[BLOCK];
    int file = open_file("log", (long)number);
    for (long done = 0; done < count; done++) {
        check(getrandom(block, BLOCK, 0) == BLOCK, "getrandom");
        check(pwrite(file, block, BLOCK, 0) == BLOCK && fdatasync(file) == 0, "flush");
    }
    close(file);
    return NULL;
}

static void run(const char *operation, long threads) {
    int file = open_file("large", 0);
    if (strcmp(operation, "flush") == 0) {
        pthread_t workers[THREADS_MAX];
        for (long i = 0; i < threads; i++) check(pthread_create(&workers[i], NULL, flush, (void *)i) == 0, "thread");
        for (long i = 0; i < threads; i++) pthread_join(workers[i], NULL);
    } else if (strcmp(operation, "write") == 0) {
        for (long done = 0; done < count; done++) {
            check(getrandom(buffer, MIB, 0) == MIB && write(file, buffer, MIB) == MIB, "write");
        }
        check(fsync(file) == 0, "fsync");
    } else if (strcmp(operation, "fill") == 0) {
        // One sixteenth is random and the rest compresses, so that three copies fit on one disk.
        memset(buffer, 1, MIB);
        for (long done = 0; done < count; done++) {
            for (int offset = 0; offset < MIB; offset += 16 * BLOCK) check(getrandom(buffer + offset, BLOCK, 0) == BLOCK, "getrandom");
            check(write(file, buffer, MIB) == MIB, "write");
        }
        check(fsync(file) == 0, "fsync");
    } else {
        for (long done = 0; done < count; done++) {
            for (off_t offset = 0; pread(file, buffer, MIB, offset) == MIB;) offset += MIB;
        }
    }
    close(file);
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

int main(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(8000)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    check(bind(listener, (void *)&address, sizeof address) == 0 && listen(listener, 8) == 0, "listen");
    for (;;) {
        FILE *client = fdopen(accept(listener, NULL, NULL), "r");
        check(client != NULL, "accept");
        char operation[16];
        long threads;
        if (fscanf(client, "%15s %ld %ld", operation, &count, &threads) == 3 && threads <= THREADS_MAX) {
            double begin = now();
            run(operation, threads);
            dprintf(fileno(client), "%f", now() - begin);
        }
        fclose(client);
    }
}
