// An HTTP server for benchmarks and tests. It listens on descriptor 3 as a function, or on the port
// given as its argument. The query string selects its behaviour.

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

static char request[1 << 20], buffer[1 << 20];

// Reads one HTTP message into `to`, and returns its body.
static char *receive(int from, char *to) {
    for (long length = 0, count; (count = read(from, to + length, sizeof request - 1 - length)) > 0;) {
        to[length += count] = 0;
        char *end = strstr(to, "\r\n\r\n"), *size = strstr(to, "content-length:");
        if (end && to + length >= end + 4 + (size && size < end ? atol(size + 15) : 0)) return end + 4;
    }
    return NULL;
}

static void respond(int client, const char *body) {
    char query[16] = "", *word = getenv("WORD") ?: "hello";
    sscanf(request, "%*s %*[^? ]?%15[^ ]", query);
#define IS(name) (strcmp(query, name) == 0)
    if (!strstr(request, "trigger: web") && strstr(request, "trigger: ")) {
        dprintf(1, "called: %.5s %.80s\n", strstr(request, "trigger: ") + 9, body);
        if (strstr(body, word)) exit(3);
    }
    while (IS("loop")) {}
    while (IS("eat")) *(volatile char *)malloc(4096) = 1;
    while (IS("fork")) fork();
    if (IS("sleep")) usleep(300000);
    if (IS("crash")) usleep(20000), exit(3);
    dprintf(client, "HTTP/1.0 200 OK\r\n\r\n%s", *query && !IS("sleep") ? "" : word);
    if (IS("echo")) dprintf(client, "%s", request);
    if (IS("log")) dprintf(1, "%s\n", body);
    if (IS("s3") && client != 4 && dprintf(4, "%s", body) > 0 && receive(4, buffer)) dprintf(client, "%s", buffer);
    for (int n = 0; IS("large") && n < 64 && write(client, buffer, sizeof buffer) > 0; n++) {}
    if (IS("stall")) sleep(600);
    if (IS("exit")) exit(0);
#define TRY(call) dprintf(client, "%s\n", (long)(call) == -1 ? strerror(errno) : #call)
    if (IS("escape")) {
        TRY(open("/", O_RDONLY)), TRY(socket(AF_UNIX, SOCK_STREAM, 0)), TRY(connect(3, NULL, 0));
        TRY(fork()), TRY(kill(-1, 0)), TRY(mmap(0, 1, PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
    }
}

int main(int count, char **arguments) {
    int listener = 3;
    signal(SIGPIPE, SIG_IGN);
    if (count > 1) {
        struct sockaddr_in address = {AF_INET, htons(atoi(arguments[1])), {htonl(INADDR_LOOPBACK)}, {0}};
        listener = socket(AF_INET, SOCK_STREAM, 0);
        if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 128)) return 1;
    }
    for (int client; (client = accept(listener, NULL, NULL)) >= 0; close(client)) {
        const char *body = receive(client, request);
        if (body) respond(client, body);
    }
    return 1;
}
