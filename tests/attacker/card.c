// card DEVICE DEVICE: copies frames between two devices to simulate a NIC with broken checksum
// offload. It completes only the outer checksum, so VXLAN packets leave with an invalid inner
// checksum.
#include <arpa/inet.h>
#include <linux/if_packet.h>
#include <net/ethernet.h>
#include <net/if.h>
#include <poll.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

static unsigned char frame[1 << 16];

static unsigned long sum(const unsigned char *from, int length) {
    unsigned long all = 0;
    for (int i = 0; i < length; i++) all += i % 2 ? from[i] : from[i] << 8;
    return all;
}

// Completes the TCP or UDP checksum of an unfragmented IPv4 packet (RFC 9293, RFC 768).
static void finish(int length) {
    unsigned char *ip = frame + ETH_HLEN;
    int protocol = ip[9], place = protocol == 6 ? 16 : protocol == 17 ? 6 : 0;
    int head = (ip[0] & 15) * 4, body = (ip[2] << 8 | ip[3]) - head;
    if (frame[12] != 8 || frame[13] != 0 || !place || (ip[6] & 0x3f) || ip[7]) return;
    if (body < 8 || ETH_HLEN + head + body > length) return;
    unsigned char *checksum = ip + head + place;
    checksum[0] = checksum[1] = 0;
    unsigned long all = sum(ip + 12, 8) + protocol + body + sum(ip + head, body);
    while (all >> 16) all = (all & 0xffff) + (all >> 16);
    all = all == 0xffff ? all : ~all & 0xffff;
    checksum[0] = all >> 8;
    checksum[1] = all;
}

int main(int count, char **names) {
    struct pollfd ends[2];
    for (int i = 0; i < 2; i++) {
        struct sockaddr_ll at = {.sll_family = AF_PACKET, .sll_protocol = htons(ETH_P_ALL)};
        at.sll_ifindex = count == 3 ? if_nametoindex(names[i + 1]) : 0;
        ends[i].fd = socket(AF_PACKET, SOCK_RAW, htons(ETH_P_ALL));
        ends[i].events = POLLIN;
        if (!at.sll_ifindex || bind(ends[i].fd, (struct sockaddr *)&at, sizeof at)) return perror("card"), 1;
    }
    while (poll(ends, 2, -1) > 0) {
        for (int i = 0; i < 2; i++) {
            struct sockaddr_ll from;
            socklen_t size = sizeof from;
            if (!(ends[i].revents & POLLIN)) continue;
            int length = recvfrom(ends[i].fd, frame, sizeof frame, 0, (struct sockaddr *)&from, &size);
            if (length < ETH_HLEN) continue;
            if (from.sll_pkttype == PACKET_OUTGOING) continue;
            finish(length);
            // Oversized frames are dropped.
            if (send(ends[!i].fd, frame, length, 0) < 0) continue;
        }
    }
    return 1;
}
