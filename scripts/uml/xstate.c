/* Lets User Mode Linux 6.1 run on processors with AMX. It is preloaded.
 *
 * The host takes the registers of a process only as a whole, and with AMX they are larger than the buffer that this
 * kernel has for them. So the buffer is completed with the rest.
 *
 * Source: arch/x86/um/os-Linux/registers.c; xstateregs_set() in arch/x86/kernel/fpu/regset.c.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <stdarg.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/types.h>
#include <sys/uio.h>

long ptrace(enum __ptrace_request request, ...) {
    static long (*host_ptrace)(enum __ptrace_request, ...);
    static char all[1 << 15] __attribute__((aligned(64))); /* The kernel has one thread, and small stacks. */
    static size_t all_bytes = sizeof all;
    va_list arguments;
    va_start(arguments, request);
    pid_t pid = va_arg(arguments, pid_t);
    void *address = va_arg(arguments, void *), *data = va_arg(arguments, void *);
    va_end(arguments);
    if (!host_ptrace) host_ptrace = dlsym(RTLD_NEXT, "ptrace");
    struct iovec *given = data, whole = {all, sizeof all};
    if (request != PTRACE_SETREGSET || (long)address != NT_X86_XSTATE || given->iov_len >= all_bytes)
        return host_ptrace(request, pid, address, data);
    /* Once is enough, because the rest is AMX, which no process here is permitted to use. */
    if (all_bytes == sizeof all) {
        if (host_ptrace(PTRACE_GETREGSET, pid, address, &whole)) return -1;
        all_bytes = whole.iov_len;
    }
    whole.iov_len = all_bytes;
    memcpy(all, given->iov_base, given->iov_len < all_bytes ? given->iov_len : all_bytes);
    return host_ptrace(request, pid, address, &whole);
}
