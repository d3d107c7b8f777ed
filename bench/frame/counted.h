/* For programs whose instructions are counted. */
#include <err.h>
#include <stdio.h>
#include <time.h>

#define MUST(call) ({ long result = (call); if (result < 0) err(1, #call); result; })

/* The time for which the machine's only processor was busy. */
static long busy_ns(void) {
    FILE *timers = fopen("/proc/timer_list", "r");
    long idle_ns;
    for (char line[200]; timers && fgets(line, sizeof line, timers);)
        if (sscanf(line, " .idle_sleeptime : %ld", &idle_ns) == 1) {
            struct timespec now;
            clock_gettime(CLOCK_MONOTONIC, &now);
            fclose(timers);
            return now.tv_sec * 1000000000 + now.tv_nsec - idle_ns;
        }
    errx(1, "/proc/timer_list has no idle time");
}
