/* The clock of the machine that `scripts/kernel` boots. It is preloaded into User Mode Linux.
 *
 * When all processes inside wait, the next timer expires at once. While one works, time passes SLOWNESS times as
 * slowly as outside. So the machine looks fast to its processes, although every page fault is emulated and other
 * work runs beside it: no timeout is too short, and none takes time.
 *
 * Source: arch/um/os-Linux/time.c. The kernel gets its time from the host by these five functions alone.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <poll.h>
#include <signal.h>
#include <time.h>

#define SLOWNESS 20
#define SECOND 1000000000LL

static int (*host_gettime)(clockid_t, struct timespec *);
static int (*host_timer_create)(clockid_t, struct sigevent *, timer_t *);
static int (*host_timer_settime)(timer_t, int, const struct itimerspec *, struct itimerspec *);
static int (*host_timer_gettime)(timer_t, struct itimerspec *);
static int (*host_poll)(struct pollfd *, nfds_t, int);

static long long began, skipped;
static timer_t timer;

static long long ns(struct timespec time) { return time.tv_sec * SECOND + time.tv_nsec; }

static struct timespec spec(long long ns) { return (struct timespec){ns / SECOND, ns % SECOND}; }

static long long host_now(clockid_t clock)
{
    struct timespec now;
    host_gettime(clock, &now);
    return ns(now);
}

__attribute__((constructor)) static void begin(void)
{
    host_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    host_timer_create = dlsym(RTLD_NEXT, "timer_create");
    host_timer_settime = dlsym(RTLD_NEXT, "timer_settime");
    host_timer_gettime = dlsym(RTLD_NEXT, "timer_gettime");
    host_poll = dlsym(RTLD_NEXT, "poll");
    began = host_now(CLOCK_MONOTONIC);
}

int clock_gettime(clockid_t clock, struct timespec *now)
{
    long long passed = host_now(CLOCK_MONOTONIC) - began;
    *now = spec(host_now(clock) - passed + passed / SLOWNESS + skipped);
    return 0;
}

int timer_create(clockid_t clock, struct sigevent *event, timer_t *made)
{
    int status = host_timer_create(clock, event, made);
    timer = *made;
    return status;
}

int timer_settime(timer_t of, int flags, const struct itimerspec *wanted, struct itimerspec *before)
{
    struct itimerspec slowed = {spec(ns(wanted->it_interval) * SLOWNESS), spec(ns(wanted->it_value) * SLOWNESS)};
    return host_timer_settime(of, flags, &slowed, before);
}

/* The kernel calls it when it has nothing to do, and waits for the timer's signal by a signalfd. */
int poll(struct pollfd *waited_for, nfds_t count, int timeout_ms)
{
    struct itimerspec left, at_once = {.it_value.tv_nsec = 1};
    host_timer_gettime(timer, &left);
    if (ns(left.it_value)) {
        skipped += ns(left.it_value) / SLOWNESS + 1;
        /* raise() would be lost if the timer has just expired: the host drops the signal of a stopped timer. */
        host_timer_settime(timer, 0, &at_once, NULL);
    }
    return host_poll(waited_for, count, timeout_ms);
}
