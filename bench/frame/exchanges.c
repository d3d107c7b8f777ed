/* TCP exchanges between network namespaces. Prints the nanoseconds for which the machine's only processor was busy.
 *
 *   exchanges ADDRESS PORT CONNECTIONS REQUESTS BYTES CLIENT SERVER...
 *
 * Each connection has so many requests of so many bytes, and each request gets an answer of 64 bytes. A quarter as many
 * come first, and are not counted. A single connection is open before the count begins.
 * This is C because an interpreter's own instructions would move all ratios towards 1.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "counted.h"

enum { CHUNK_BYTES = 128000, ANSWER_BYTES = 64, TIMEOUT_S = 60 };
static struct sockaddr_in address = {.sin_family = AF_INET};
static long request_bytes;

static void *serve(void *listener) {
    static char data[CHUNK_BYTES];
    for (;;) {
        int client = MUST(accept((long)listener, 0, 0));
        for (long size, total = 0; (size = MUST(read(client, data, sizeof data)));)
            if ((total += size) % request_bytes == 0) MUST(write(client, data, ANSWER_BYTES));
        close(client);
    }
}

static int connected(void) {
    int server = MUST(socket(AF_INET, SOCK_STREAM, 0));
    MUST(setsockopt(server, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)));
    MUST(connect(server, (void *)&address, sizeof address));
    return server;
}

static int ask(int server, long requests) {
    static char data[CHUNK_BYTES];
    while (requests--) {
        for (long left = request_bytes; left;) left -= MUST(write(server, data, left < CHUNK_BYTES ? left : CHUNK_BYTES));
        MUST(recv(server, data, ANSWER_BYTES, MSG_WAITALL) - ANSWER_BYTES);
    }
    return server;
}

static void reconnect(long connections, long requests) {
    while (connections--) close(ask(connected(), requests));
}

static void enter(const char *namespace) { MUST(setns(MUST(open(namespace, O_RDONLY)), CLONE_NEWNET)); }

int main(int count, char **words) {
    if (count < 8) errx(2, "usage: ADDRESS PORT CONNECTIONS REQUESTS BYTES CLIENT SERVER...");
    long connections = atol(words[3]), requests = atol(words[4]), began_ns;
    request_bytes = atol(words[5]);
    address.sin_port = htons(atoi(words[2]));
    alarm(TIMEOUT_S);

    for (char **server = words + 7; *server; server++) {
        enter(*server);
        long listener = MUST(socket(AF_INET, SOCK_STREAM, 0));
        MUST(setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)));
        MUST(bind(listener, (void *)&address, sizeof address));
        MUST(listen(listener, SOMAXCONN));
        MUST(-pthread_create(&(pthread_t){0}, 0, serve, (void *)listener));
    }

    enter(words[6]);
    address.sin_addr.s_addr = inet_addr(words[1]);
    if (connections == 1) {
        int server = ask(connected(), requests / 4);
        began_ns = busy_ns();
        ask(server, requests);
    } else {
        reconnect(connections / 4, requests);
        began_ns = busy_ns();
        reconnect(connections, requests);
    }
    printf("%ld\n", busy_ns() - began_ns);
}
