# SPDX-License-Identifier: GPL-3.0-or-later
"""Locks a whole TDB file that no program is using, several times as fast as libtdb.

To lock a whole file, a process takes the file's own mutex and sets a flag. A program that takes the mutex of
a chain afterwards sees the flag, and waits. libtdb then takes and releases each of the 100,001 mutexes, to be
sure that no program had one before. Reading them shows the same.

That needs glibc's layout of a mutex, and a processor on which taking one is a full memory barrier. Elsewhere,
and for a file of another layout, `WholeLock.of` leaves the work to libtdb.

Source: Samba's lib/tdb/common/mutex.c, and tdb_allrecord_lock in lock.c.
"""

from __future__ import annotations

import fcntl
import mmap as pages

from libc.stdint cimport uint32_t
from posix.fcntl cimport F_UNLCK, F_WRLCK
from posix.mman cimport MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap

from ctdbpy.errors import StoreError
from ctdbpy.store.chains import HEADER_BYTES, OFFSET_BYTES, mutex_bytes

cdef extern from * nogil:
    """
    #include <errno.h>
    #include <pthread.h>

    struct Mutexes {
        char header[168];
        pthread_mutex_t whole;
        short flag;
        pthread_mutex_t free_list;  /* The mutexes of the chains follow. */
    };

    #if defined(__GLIBC__) && defined(__x86_64__)
    #define CAN_READ_MUTEXES 1
    #define is_taken(mutex) __atomic_load_n(&(mutex)->__data.__lock, __ATOMIC_ACQUIRE)
    #else
    #define CAN_READ_MUTEXES 0
    #define is_taken(mutex) 1
    #endif
    """
    ctypedef struct pthread_mutex_t:
        pass

    cdef struct Mutexes:
        pthread_mutex_t whole
        short flag
        pthread_mutex_t free_list

    int EOWNERDEAD
    bint CAN_READ_MUTEXES
    bint is_taken(pthread_mutex_t *mutex)
    void full_barrier "__sync_synchronize"()
    void prefetch "__builtin_prefetch"(const void *address)
    int pthread_mutex_trylock(pthread_mutex_t *mutex)
    int pthread_mutex_consistent(pthread_mutex_t *mutex)
    int pthread_mutex_unlock(pthread_mutex_t *mutex)

cdef enum:
    MUTEXES_A_PAGE = 102


cdef class WholeLock:
    """The lock on all chains of one file. Its holder must not read the file: libtdb does not know of it."""

    cdef object tdb
    cdef Mutexes *mutexes
    cdef size_t size
    cdef uint32_t chains
    cdef bint is_held

    @staticmethod
    def of(tdb):
        """The lock of an open file; None if only libtdb can take it."""
        cdef WholeLock lock = WholeLock()
        cdef size_t page = pages.PAGESIZE
        lock.tdb, lock.chains = tdb, tdb.hash_size
        lock.size = (sizeof(Mutexes) + lock.chains * sizeof(pthread_mutex_t) + page - 1) // page * page
        if not CAN_READ_MUTEXES or mutex_bytes(tdb) != lock.size:
            return None
        cdef void *mapped = mmap(NULL, lock.size, PROT_READ | PROT_WRITE, MAP_SHARED, tdb.fileno(), 0)
        if mapped == MAP_FAILED:
            return None
        lock.mutexes = <Mutexes *>mapped
        return lock

    def __dealloc__(self):
        # When this process ends, the kernel releases a mutex only if it is still mapped.
        if self.mutexes != NULL and not self.is_held:
            munmap(self.mutexes, self.size)

    def lockall_nonblock(self):
        """Lock every chain. False if a program uses the file, or has left something that libtdb must mend."""
        cdef int status = pthread_mutex_trylock(&self.mutexes.whole)
        if status == EOWNERDEAD:
            pthread_mutex_consistent(&self.mutexes.whole)
        elif status != 0:
            return False
        self.is_held = True
        self.mutexes.flag = F_WRLCK
        full_barrier()
        if not (self.are_chains_free() and self.lock_records()):
            self.unlockall()
        return self.is_held

    def unlockall(self):
        """Release the lock."""
        assert self.is_held
        self.is_held = False
        self.set_records(fcntl.LOCK_UN)
        self.mutexes.flag = F_UNLCK
        pthread_mutex_unlock(&self.mutexes.whole)

    cdef bint are_chains_free(self) noexcept nogil:
        cdef pthread_mutex_t *first = &self.mutexes.free_list + 1
        cdef uint32_t number
        for number in range(self.chains):
            # A page ahead, because the processor does not look beyond the present one. This never faults.
            prefetch(first + number + MUTEXES_A_PAGE)
            if is_taken(first + number):
                return False
        return True

    cdef bint lock_records(self) except -1:
        """False if a traverse rests on a record, or if a transaction was left half written."""
        try:
            self.set_records(fcntl.LOCK_EX | fcntl.LOCK_NB)
            # libtdb refuses this while a transaction has to be undone.
            self.tdb.lockall_mark()
        except (OSError, StoreError):
            return False
        self.tdb.lockall_unmark()
        return True

    cdef set_records(self, operation):
        fcntl.lockf(self.tdb.fileno(), operation, 0, HEADER_BYTES + self.chains * OFFSET_BYTES)
