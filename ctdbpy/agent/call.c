// SPDX-License-Identifier: GPL-3.0-or-later
// `DIRECTORY/call COMMAND...`: has the node's agent run a command, or else runs that command itself.
//
// Event scripts run this at each health check. It is C because starting Python costs more than the checks do, and a
// shell can neither use a socket nor pass its output on. It knows nothing of events; calls.py has the protocol.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

// A failover waits this long for an agent that hangs, and only in its first event.
#define OFFER_TIMEOUT_MS 500
// This file tells later calls not to wait. An agent that works deletes it at once.
#define UNANSWERED "inbox/unanswered"
// In place of an exit status: the command has to run without the agent.
#define RUN_DIRECTLY (-1)

struct offer {
    int worker;
    int is_repeatable;
};

static int connect_to_agent(const char *directory)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    size_t length = (size_t)snprintf(address.sun_path, sizeof address.sun_path, "%s/socket", directory);
    int agent = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);

    if (length >= sizeof address.sun_path || connect(agent, (struct sockaddr *)&address, sizeof address) != 0)
        return -1;
    return agent;
}

static int is_readable(int file, int timeout_ms)
{
    struct pollfd wanted = {.fd = file, .events = POLLIN};
    int count;

    do
        count = poll(&wanted, 1, timeout_ms);
    while (count < 0 && errno == EINTR);
    return count > 0;
}

// Passes on stdin, stdout, stderr, and a pipe that ends when this process does. The worker then begins.
static int send_files(int agent)
{
    int lifeline[2];
    if (pipe2(lifeline, O_CLOEXEC) != 0)
        return 0;

    int files[] = {STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO, lifeline[0]};
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof files)] = {0};
    struct iovec data = {.iov_base = "", .iov_len = 1};
    struct msghdr message = {
        .msg_iov = &data, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
    struct cmsghdr *header = CMSG_FIRSTHDR(&message);

    header->cmsg_level = SOL_SOCKET;
    header->cmsg_type = SCM_RIGHTS;
    header->cmsg_len = CMSG_LEN(sizeof files);
    memcpy(CMSG_DATA(header), files, sizeof files);
    return sendmsg(agent, &message, MSG_NOSIGNAL) == 1;
}

static int wait_for_worker(int agent, const struct offer *offer)
{
    char name[32];
    unsigned char status;

    // By this name the daemon finds the processes that work for a script: see host/process/agent_calls.py.
    snprintf(name, sizeof name, "worker:%d", offer->worker);
    prctl(PR_SET_NAME, name);

    if (is_readable(agent, -1) && recv(agent, &status, 1, 0) == 1)
        return status;
    // The worker has died. The programs that it has started must not run beside those of a second attempt.
    kill(-offer->worker, SIGKILL);
    if (offer->is_repeatable)
        return RUN_DIRECTLY;
    printf("cannot finish: the agent's process %d has died meanwhile\n", offer->worker);
    return 1;
}

static int run_in_agent(const char *directory)
{
    struct offer offer;
    int home = open(directory, O_PATH | O_CLOEXEC);

    // A number below 3 means that one of the three files to pass on is closed.
    if (home <= STDERR_FILENO || faccessat(home, UNANSWERED, F_OK, 0) == 0)
        return RUN_DIRECTLY;
    int agent = connect_to_agent(directory);
    if (agent < 0)
        return RUN_DIRECTLY;
    if (!is_readable(agent, OFFER_TIMEOUT_MS)) {
        openat(home, UNANSWERED, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
        return RUN_DIRECTLY;
    }
    if (recv(agent, &offer, sizeof offer, 0) != sizeof offer || offer.worker <= 1 || !send_files(agent))
        return RUN_DIRECTLY;
    return wait_for_worker(agent, &offer);
}

int main(int count, char **words)
{
    if (count < 2) {
        fputs("usage: call COMMAND...\n", stderr);
        return 2;
    }
    // A copy, because dirname writes into it, and the worker reads this process's command line.
    int status = run_in_agent(dirname(strdupa(words[0])));
    if (status != RUN_DIRECTLY)
        return status;
    // This closes the socket, so a worker that comes late does nothing.
    execvp(words[1], words + 1);
    fprintf(stderr, "cannot run '%s': %s\n", words[1], strerror(errno));
    return 127;
}
