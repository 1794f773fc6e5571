/* udp_echo ADDRESS PORT TEXT: answers each packet to this address with TEXT.
   udp_echo ADDRESS PORT TEXT send: sends TEXT there once. */
#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>

int main(int count, char **words) {
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons(atoi(words[2])), .sin_addr = {inet_addr(words[1])}};
    socklen_t size = sizeof at;
    int own = socket(AF_INET, SOCK_DGRAM, 0);
    if (count > 4) return sendto(own, words[3], strlen(words[3]), 0, (void *)&at, size) < 0;
    if (bind(own, (void *)&at, size)) return 1;
    for (char byte; recvfrom(own, &byte, 1, 0, (void *)&at, &size) >= 0;)
        sendto(own, words[3], strlen(words[3]), 0, (void *)&at, size);
}
