// A service in C, without a library: it counts its visitors in a file. It speaks the start protocol
// of docs/operations/services.md, and its manifest is counter.toml.
//
//     cc -static -O2 -o counter counter.c

#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

enum { START_CHANNEL = 3, STOP = 2 };
static const char READY[] = {1, 2, 0, 0}, ALIVE[] = {1, 2, 1};
static char packet[128 * 1024];

// Receives the first message. The manifest has one grant, so its descriptor is the only one.
static int receive_listener(void) {
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))];
    struct iovec bytes = {packet, sizeof packet};
    struct msghdr message = {
        .msg_iov = &bytes, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control,
    };
    int listener = -1;
    if (recvmsg(START_CHANNEL, &message, 0) > 0 && CMSG_FIRSTHDR(&message))
        memcpy(&listener, CMSG_DATA(CMSG_FIRSTHDR(&message)), sizeof listener);
    return listener;
}

static void answer(int client, int file) {
    struct timeval patience = {.tv_sec = 1}; // a silent client must not stop the heartbeats
    setsockopt(client, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience);
    long count = 0;
    if (read(client, packet, sizeof packet) <= 0 || pread(file, &count, sizeof count, 0) < 0) return;
    count++;
    if (pwrite(file, &count, sizeof count, 0) < 0 || fdatasync(file) < 0) return;
    fprintf(stderr, "info: visitor %ld\n", count);
    int length = snprintf(packet, sizeof packet, "HTTP/1.0 200 OK\r\n\r\n%ld\n", count);
    send(client, packet, length, MSG_NOSIGNAL);
}

int main(void) {
    int listener = receive_listener(), file = open("/count", O_RDWR | O_CREAT, 0600);
    if (listener < 0 || file < 0 || write(START_CHANNEL, READY, sizeof READY) < 0) {
        perror("error: the start has failed");
        return 1;
    }
    for (;;) {
        struct pollfd waits[] = {{START_CHANNEL, POLLIN, 0}, {listener, POLLIN, 0}};
        poll(waits, 2, 1000);
        if (waits[0].revents && (read(START_CHANNEL, packet, sizeof packet) <= 0 || packet[2] == STOP))
            return 0;
        send(START_CHANNEL, ALIVE, sizeof ALIVE, MSG_DONTWAIT | MSG_NOSIGNAL);
        int client = waits[1].revents ? accept(listener, NULL, NULL) : -1;
        if (client >= 0) {
            answer(client, file);
            close(client);
        }
    }
}
