# SPDX-License-Identifier: GPL-3.0-or-later
# System calls for the compiled socket loops. Of these clocks, only CLOCK_BOOTTIME advances during suspend.

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

cdef extern from "<time.h>" nogil:
    cdef struct timespec:
        long tv_sec
        long tv_nsec
    int clock_gettime(int clock, timespec *ts)
    int CLOCK_MONOTONIC, CLOCK_BOOTTIME

cdef extern from "<sys/epoll.h>" nogil:
    ctypedef union epoll_data_t:
        uint64_t u64
    cdef struct epoll_event:
        uint32_t events
        epoll_data_t data
    int epoll_create1(int flags)
    int epoll_ctl(int epfd, int op, int fd, epoll_event *event)
    int epoll_wait(int epfd, epoll_event *events, int maxevents, int timeout)
    int EPOLL_CLOEXEC, EPOLL_CTL_ADD, EPOLL_CTL_DEL, EPOLL_CTL_MOD
    uint32_t EPOLLIN, EPOLLOUT, EPOLLERR, EPOLLHUP, EPOLLET

cdef extern from * nogil:
    """
    #include <errno.h>
    #include <sys/syscall.h>
    #include <unistd.h>

    /* glibc has a wrapper only since 2.35. The kernel's timespec has 64-bit fields on all architectures. */
    static inline int sys_epoll_pwait2(int epfd, void *events, int maxevents, const struct timespec *ts) {
    #ifdef SYS_epoll_pwait2
        long long timeout[2] = {ts->tv_sec, ts->tv_nsec};
        return syscall(SYS_epoll_pwait2, (long)epfd, events, (long)maxevents, timeout, (void *)0, 0L);
    #else
        errno = ENOSYS;
        return -1;
    #endif
    }
    """
    int epoll_pwait2 "sys_epoll_pwait2"(int epfd, epoll_event *events, int maxevents, const timespec *timeout)

cdef extern from "<sys/timerfd.h>" nogil:
    cdef struct itimerspec:
        timespec it_interval
        timespec it_value
    int timerfd_create(int clock, int flags)
    int timerfd_settime(int fd, int flags, const itimerspec *new_value, itimerspec *old_value)
    int TFD_CLOEXEC, TFD_NONBLOCK, TFD_TIMER_ABSTIME

cdef extern from "<sys/socket.h>" nogil:
    ssize_t recv(int fd, void *buf, size_t n, int flags)
    ssize_t send(int fd, const void *buf, size_t n, int flags)
    int MSG_DONTWAIT, MSG_NOSIGNAL, MSG_PEEK
    ctypedef uint32_t socklen_t
    cdef struct sockaddr:
        pass
    int AF_INET, AF_INET6
    ssize_t recvfrom(int fd, void *buf, size_t n, int flags, sockaddr *address, socklen_t *length)
    ssize_t sendto(int fd, const void *buf, size_t n, int flags, const sockaddr *address, socklen_t length)

cdef extern from "<netinet/in.h>" nogil:
    cdef struct in_addr:
        uint32_t s_addr
    cdef struct sockaddr_in:
        uint16_t sin_family
        uint16_t sin_port
        in_addr sin_addr
    cdef struct in6_addr:
        uint8_t s6_addr[16]
    cdef struct sockaddr_in6:
        uint16_t sin6_family
        uint16_t sin6_port
        in6_addr sin6_addr
    uint16_t htons(uint16_t value)

cdef extern from "<poll.h>" nogil:
    cdef struct pollfd:
        int fd
        short events
        short revents
    int ppoll(pollfd *fds, unsigned long n, const timespec *timeout, const void *sigmask)
    short POLLIN, POLLHUP, POLLERR

cdef extern from "<unistd.h>" nogil:
    int close(int fd)

cdef extern from "<sched.h>" nogil:
    int sched_yield()
