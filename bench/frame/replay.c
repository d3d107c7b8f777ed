/* Repeats the request on its standard input over an open connection. Prints the nanoseconds that each one took.
 *
 *   replay REQUESTS ANSWER_BYTES CLIENT [SERVER]
 *
 * CLIENT and SERVER are descriptors. Without SERVER, another program answers. A quarter as many come first, uncounted.
 */
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "counted.h"

enum { CHUNK_BYTES = 128000, TIMEOUT_S = 60 };
static char request[2000000];
static long request_bytes, answer_bytes;

static void *serve(void *client) {
    static char data[CHUNK_BYTES];
    for (long total = 0;;)
        if ((total += MUST(read((long)client, data, sizeof data))) % request_bytes == 0)
            MUST(write((long)client, data, answer_bytes));
}

static void ask(int server, long requests) {
    static char data[CHUNK_BYTES];
    while (requests--) {
        MUST(write(server, request, request_bytes) - request_bytes);
        MUST(recv(server, data, answer_bytes, MSG_WAITALL) - answer_bytes);
    }
}

int main(int count, char **words) {
    if (count < 4) errx(2, "usage: REQUESTS ANSWER_BYTES CLIENT [SERVER]");
    long requests = atol(words[1]);
    answer_bytes = atol(words[2]);
    request_bytes = fread(request, 1, sizeof request, stdin);
    alarm(TIMEOUT_S);
    if (count > 4) MUST(-pthread_create(&(pthread_t){0}, 0, serve, (void *)atol(words[4])));
    ask(atoi(words[3]), requests / 4);
    long began_ns = busy_ns();
    ask(atoi(words[3]), requests);
    printf("%ld\n", (busy_ns() - began_ns) / requests);
}
