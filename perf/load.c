/* The client of perf/scaling. It costs as little as it can, so that the server is the limit even on two CPUs.
 *
 *     load PORT CONNECTIONS FILE FIRST END
 *
 * FILE holds batches of requests, each after its length (four bytes, little-endian). Each connection sends a batch, reads until its
 * input ends with END, and sends the next. The first batch has the number FIRST, so that several clients do not ask for the same keys
 * at the same time. Connects to loopback, and runs until it is killed or its parent ends. */
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>

enum { SOCKETS_MAX = 4096, EVENTS_MAX = 256, TAIL = 8 };

/* `tails` has the last bytes that each socket has received, because END may arrive in two reads. */
static char *batches, input[1 << 18], tails[SOCKETS_MAX][TAIL];
static size_t size, next;

static char *next_batch(uint32_t *length) {
    char *batch = batches + next;
    memcpy(length, batch, 4);
    next = (next + 4 + *length) % size;
    return batch + 4;
}

static void send_batch(int socket) {
    uint32_t length;
    char *batch = next_batch(&length);
    if (write(socket, batch, length) != (ssize_t)length) err(1, "write");
}

int main(int argc, char **argv) {
    if (argc != 6 || strlen(argv[5]) > TAIL) errx(2, "usage: load PORT CONNECTIONS FILE FIRST END");
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    const char *end = argv[5];
    size_t end_length = strlen(end);
    int file = open(argv[3], O_RDONLY), poller = epoll_create1(0), on = 1;
    if (file < 0) err(1, "%s", argv[3]);
    size = lseek(file, 0, SEEK_END);
    batches = mmap(0, size, PROT_READ, MAP_PRIVATE | MAP_POPULATE, file, 0);
    if (batches == MAP_FAILED) err(1, "%s", argv[3]);
    for (uint32_t i = atoi(argv[4]), length; i > 0; i--) next_batch(&length);
    /* Like a client on another host, it must not wait for a busy server's time slice. Needs root; else the figures are lower. */
    sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1});
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(argv[1])), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    for (int i = atoi(argv[2]); i > 0; i--) {
        int s = socket(AF_INET, SOCK_STREAM, 0);
        if (s >= SOCKETS_MAX) errx(1, "too many connections");
        if (s < 0 || connect(s, (struct sockaddr *)&address, sizeof address)) err(1, "connect");
        setsockopt(s, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        epoll_ctl(poller, EPOLL_CTL_ADD, s, &(struct epoll_event){EPOLLIN, {.fd = s}});
        send_batch(s);
    }
    for (struct epoll_event events[EVENTS_MAX];;)
        for (int i = epoll_wait(poller, events, EVENTS_MAX, -1) - 1; i >= 0; i--) {
            int s = events[i].data.fd;
            ssize_t got = read(s, input + TAIL, sizeof input - TAIL);
            if (got <= 0) errx(1, "the server has closed a connection");
            memcpy(input, tails[s], TAIL);
            memcpy(tails[s], input + got, TAIL);
            if (!memcmp(tails[s] + TAIL - end_length, end, end_length)) send_batch(s);
        }
}
