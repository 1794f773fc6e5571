/* Both ends of a TCP measurement.
 *
 *   traffic                        serves port 80
 *   traffic ADDRESS PORT SECONDS   prints the mean microseconds per round trip and per new
 *                                  connection, and the MB/s of a download
 */
#include <arpa/inet.h>
#include <err.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

/* Far below the number of ephemeral ports, which closed connections occupy for a minute. */
enum { CONNECTIONS_MAX = 1000 };

static char buffer[1 << 17];
static struct sockaddr_in address = {.sin_family = AF_INET};

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

/* Echoes each byte. After a 'd', sends until the client closes. */
static void serve(void) {
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    signal(SIGPIPE, SIG_IGN);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    address.sin_port = htons(80);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 64)) err(1, "listen");
    for (;;) {
        int client = accept(listener, NULL, NULL);
        char request;
        while (read(client, &request, 1) == 1 && write(client, &request, 1) == 1)
            while (request == 'd' && write(client, buffer, sizeof buffer) > 0) continue;
        close(client);
    }
}

static void exchange(int server, char request) {
    if (write(server, &request, 1) != 1 || read(server, &request, 1) != 1) errx(1, "no reply");
}

static int dial(void) {
    int server = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(server, (struct sockaddr *)&address, sizeof address)) err(1, "connect");
    exchange(server, 'e');
    return server;
}

int main(int argc, char **argv) {
    if (argc == 1) serve();
    if (argc != 4 || !inet_aton(argv[1], &address.sin_addr)) errx(2, "usage: traffic [ADDRESS PORT SECONDS]");
    address.sin_port = htons(atoi(argv[2]));
    double seconds = atof(argv[3]), start, count;

    int server = dial();
    for (start = now(), count = 0; now() - start < seconds; count++) exchange(server, 'e');
    printf("%f\n", (now() - start) * 1e6 / count);
    close(server);

    for (start = now(), count = 0; now() - start < seconds && count < CONNECTIONS_MAX; count++) close(dial());
    printf("%f\n", (now() - start) * 1e6 / count);

    exchange(server = dial(), 'd');
    for (start = now(), count = 0; now() - start < seconds;) {
        ssize_t bytes = read(server, buffer, sizeof buffer);
        if (bytes <= 0) errx(1, "the download ended");
        count += bytes;
    }
    printf("%f\n", count / 1e6 / (now() - start));
}
