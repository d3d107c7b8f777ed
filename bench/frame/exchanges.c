/* TCP requests between network namespaces, at a steady rate.
 *
 *   exchanges ADDRESS PORT CONNECTIONS ANSWER_BYTES CLIENT SERVER...
 *
 * The requests have 64 bytes, and take turns on so many open connections. With 0, each request has a new connection.
 * For each line "SECONDS REQUESTS_PER_SECOND" on its input, the program sends these, and then prints a line of
 * nanoseconds: those that have passed, those for which the machine's only processor was busy, and those of each daemon.
 *
 * It sends ten bursts a second, and is written in C, because the cost of waking up for each request, or that of an
 * interpreter, would move all ratios towards 1.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <glob.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define MUST(call) ({ long result = (call); if (result < 0) err(1, #call); result; })

enum { REQUEST_BYTES = 64, CHUNK_BYTES = 128000, BURSTS_PER_S = 10, SECOND_NS = 1000000000, TIMEOUT_S = 60 };
static struct sockaddr_in address = {.sin_family = AF_INET};
static long connections, answer_bytes;
static char *answer;

static long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * SECOND_NS + now.tv_nsec;
}

static long idle_ns(void) {
    FILE *timers = fopen("/proc/timer_list", "r");
    long slept_ns;
    for (char line[200]; timers && fgets(line, sizeof line, timers);)
        if (sscanf(line, " .idle_sleeptime : %ld", &slept_ns) == 1) {
            fclose(timers);
            return slept_ns;
        }
    errx(1, "/proc/timer_list has no idle time");
}

static long used_ns(const char *cgroup_stat) {
    FILE *stat = fopen(cgroup_stat, "r");
    long used_us;
    if (!stat || fscanf(stat, "usage_usec %ld", &used_us) != 1) errx(1, "%s has no CPU time", cgroup_stat);
    fclose(stat);
    return used_us * 1000;
}

static void sleep_until(long ns) {
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &(struct timespec){ns / SECOND_NS, ns % SECOND_NS}, 0);
}

static void *serve(void *client) {
    for (char request[REQUEST_BYTES]; MUST(recv((long)client, request, sizeof request, MSG_WAITALL));)
        MUST(write((long)client, answer, answer_bytes) - answer_bytes);
    close((long)client);
    return 0;
}

static void *accept_all(void *listener) {
    for (;;) {
        void *client = (void *)MUST(accept((long)listener, 0, 0));
        if (connections) MUST(-pthread_create(&(pthread_t){0}, 0, serve, client));
        else serve(client);
    }
}

static long new_socket(void) {
    long descriptor = MUST(socket(AF_INET, SOCK_STREAM, 0));
    MUST(setsockopt(descriptor, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)));
    return descriptor;
}

static int connected(void) {
    int server = new_socket();
    MUST(connect(server, (void *)&address, sizeof address));
    return server;
}

static int ask(int server) {
    static char data[CHUNK_BYTES];
    MUST(write(server, data, REQUEST_BYTES));
    for (long left = answer_bytes, size; left; left -= size)
        if (!(size = MUST(read(server, data, sizeof data)))) errx(1, "the server has closed the connection");
    return server;
}

static void enter(const char *namespace) { MUST(setns(MUST(open(namespace, O_RDONLY)), CLONE_NEWNET)); }

int main(int count, char **words) {
    if (count < 7) errx(2, "usage: ADDRESS PORT CONNECTIONS ANSWER_BYTES CLIENT SERVER...");
    address.sin_port = htons(atoi(words[2]));
    connections = atol(words[3]);
    answer = calloc(answer_bytes = atol(words[4]), 1);
    alarm(TIMEOUT_S);

    for (char **server = words + 6; *server; server++) {
        enter(*server);
        long listener = new_socket();
        MUST(setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)));
        MUST(bind(listener, (void *)&address, sizeof address));
        MUST(listen(listener, SOMAXCONN));
        MUST(-pthread_create(&(pthread_t){0}, 0, accept_all, (void *)listener));
    }

    enter(words[5]);
    address.sin_addr.s_addr = inet_addr(words[1]);
    int *pool = calloc(connections, sizeof *pool);
    for (long number = 0; number < connections; number++) pool[number] = connected();

    glob_t daemons;
    if (glob("/sys/fs/cgroup/daemons/*/cpu.stat", 0, 0, &daemons)) errx(1, "the daemons have no cgroups");
    long before_ns[daemons.gl_pathc];

    for (long seconds, per_s; scanf("%ld %ld", &seconds, &per_s) == 2; fflush(stdout)) {
        alarm(TIMEOUT_S + seconds);
        for (size_t at = 0; at < daemons.gl_pathc; at++) before_ns[at] = used_ns(daemons.gl_pathv[at]);
        long idle_before_ns = idle_ns(), began_ns = now_ns();
        for (long burst = 1, sent = 0; burst <= seconds * BURSTS_PER_S; burst++) {
            for (; sent < burst * per_s / BURSTS_PER_S; sent++)
                if (connections) ask(pool[sent % connections]);
                else close(ask(connected()));
            sleep_until(began_ns + burst * SECOND_NS / BURSTS_PER_S);
        }
        long passed_ns = now_ns() - began_ns;
        printf("%ld %ld", passed_ns, passed_ns - (idle_ns() - idle_before_ns));
        for (size_t at = 0; at < daemons.gl_pathc; at++) printf(" %ld", used_ns(daemons.gl_pathv[at]) - before_ns[at]);
        puts("");
    }
}
