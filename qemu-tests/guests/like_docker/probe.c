/* What BusyBox lacks. Without an argument, prints the effective user, group and capabilities.
 * With a port, echoes UDP datagrams. */
#include <linux/capability.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int echo(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    struct sockaddr *peer = (struct sockaddr *)&address;
    socklen_t size = sizeof address;
    int server = socket(AF_INET, SOCK_DGRAM, 0);
    if (bind(server, peer, size)) return 1;
    for (;;) {
        char data[512];
        ssize_t count = recvfrom(server, data, sizeof data, 0, peer, &size);
        if (count > 0) sendto(server, data, count, 0, peer, size);
    }
}

int main(int count, char **arguments) {
    if (count > 1) return echo(atoi(arguments[1]));
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct sets[2];
    if (syscall(SYS_capget, &header, sets)) return 1;
    printf("%u %u %x\n", geteuid(), getegid(), sets[0].effective);
}
