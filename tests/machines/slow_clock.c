// A library for LD_PRELOAD that divides the speed of QEMU's clock by $SLOWER.
//
// An emulated processor is some ten times slower than a real one, so the guests' time-outs would expire for no
// fault of theirs. QEMU's -icount is no remedy: there an idle guest runs ahead of a busy one that it waits for.
// QEMU reads CLOCK_MONOTONIC for its timers, and sleeps in ppoll until the next one.
#define _GNU_SOURCE
#include <poll.h>
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

static const long long SECOND_NS = 1000000000;
static long long slower = 1;
static typeof(clock_gettime) *next_clock_gettime;
static typeof(ppoll) *next_ppoll;

static void load(void) {
    if (next_ppoll) return;
    if (getenv("SLOWER")) slower = atoll(getenv("SLOWER"));
    next_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    next_ppoll = dlsym(RTLD_NEXT, "ppoll");
}

static struct timespec scaled(struct timespec time, long long times, long long by) {
    long long ns = (time.tv_sec * SECOND_NS + time.tv_nsec) * times / by;
    return (struct timespec){.tv_sec = ns / SECOND_NS, .tv_nsec = ns % SECOND_NS};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    load();
    if (next_clock_gettime(clock, time) != 0) return -1;
    if (clock == CLOCK_MONOTONIC) *time = scaled(*time, 1, slower);
    return 0;
}

int ppoll(struct pollfd *files, nfds_t count, const struct timespec *timeout, const sigset_t *mask) {
    load();
    struct timespec longer = timeout ? scaled(*timeout, slower, 1) : (struct timespec){0};
    return next_ppoll(files, count, timeout ? &longer : NULL, mask);
}
