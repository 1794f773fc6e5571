/* A web server for test_server_isolation.py. It answers with the address of its client. With an
 * argument it listens on IPv4 only. At its start it prints the results of some system calls. */
#define _GNU_SOURCE
#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

static void show(const char *call, int result) {
    fprintf(stderr, "%s: %s\n", call, result < 0 ? strerrorname_np(errno) : "works");
}

int main(int count, char **arguments) {
    struct rlimit files = {1000, 1000};
    show("limit of init", prlimit(1, RLIMIT_NOFILE, &files, NULL));
    show("limit of its thread", prlimit(2, RLIMIT_NOFILE, &files, NULL));
    show("own limit", prlimit(0, RLIMIT_NOFILE, &files, NULL));
    show("SCTP", socket(AF_INET, SOCK_SEQPACKET, 0));
    show("DCCP", socket(AF_INET6, SOCK_DCCP, 0));
    show("packets", socket(AF_INET, SOCK_PACKET, 0));
    show("UDP", socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0));

    int family = count > 1 && arguments[1] ? AF_INET : AF_INET6;
    struct sockaddr_in6 any = {.sin6_family = family, .sin6_port = htons(8080)};
    int listener = socket(family, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&any, sizeof any) || listen(listener, 16)) return 1;
    for (;;) {
        struct sockaddr_storage peer;
        socklen_t length = sizeof peer;
        char text[4096];
        int client = accept(listener, (struct sockaddr *)&peer, &length);
        if (read(client, text, sizeof text) > 0) {
            getnameinfo((struct sockaddr *)&peer, length, text, sizeof text, NULL, 0, NI_NUMERICHOST);
            dprintf(client, "HTTP/1.0 200 OK\r\n\r\n%s", text + (strncmp(text, "::ffff:", 7) ? 0 : 7));
        }
        close(client);
    }
}
