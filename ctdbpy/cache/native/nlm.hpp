// SPDX-License-Identifier: GPL-3.0-or-later
// The calls of NFSv3's lock manager, NLM version 4 (RFC 1813, appendix II).
#pragma once

#include "rpc.hpp"

namespace ctdbpy_cache {

struct Range {
    static constexpr uint64_t END = UINT64_MAX;
    uint64_t begin = 0, end = END;
    bool is_exclusive = false;
};

// Each call returns 0, EAGAIN if another owner is in the way, EBUSY during the server's grace period, EHOSTDOWN if the
// server does not answer, ESTALE or ENOLCK.
class Nlm {
  public:
    Nlm(const std::string &host, double cut_after_s) : host_(host), cut_after_s_(cut_after_s) {}

    int lock(const User &who, const Handle &handle, uint32_t owner, const Range &range, bool is_reclaim) {
        Writer arguments;
        arguments.opaque("ctdb").u32(0).u32(range.is_exclusive).fixed(describe(handle, owner, range));
        return ask(2, who, arguments.u32(is_reclaim).u32(1));
    }

    int unlock(const User &who, const Handle &handle, uint32_t owner, const Range &range) {
        return ask(4, who, Writer().opaque("ctdb").fixed(describe(handle, owner, range)));
    }

    // With EAGAIN, `range` is the lock that is in the way.
    int test(const User &who, const Handle &handle, uint32_t owner, Range &range) {
        return ask(1, who, Writer().opaque("ctdb").u32(range.is_exclusive).fixed(describe(handle, owner, range)),
                   &range);
    }

    void stop() {
        std::lock_guard lock(mutex_);
        is_stopping_ = true;
        if (transport_) transport_->stop();
    }

  private:
    static constexpr uint32_t PROGRAM = 100021, OBJECT_MAX = 1024;

    static std::string describe(const Handle &handle, uint32_t owner, const Range &range) {
        char host[65] = "";
        gethostname(host, sizeof host - 1);
        Writer writer;
        writer.opaque(host).opaque(handle).opaque(std::to_string(owner) + "@" + host).u32(owner);
        return writer.u64(range.begin).u64(range.end == Range::END ? 0 : range.end - range.begin).bytes;
    }

    // Asks the port mapper at the first call, and after each failure: a restarted server may have another port.
    int connect(std::shared_ptr<Transport> &transport) {
        std::lock_guard lock(mutex_);
        if (host_.empty() || is_stopping_) return ENOLCK;
        try {
            if (!transport_) {
                Transport mapper(host_, 111, 1, 0, cut_after_s_);
                Writer question;
                question.u32(PROGRAM).u32(4).u32(IPPROTO_TCP).u32(0);
                CallPtr call = mapper.start(Kind::CHANGE, 100000, 2, 3, User{}, question.bytes, 0);
                uint32_t port = mapper.finish(call, true) ? 0 : Reader(call->answer()).u32();
                if (port) transport_ = std::make_shared<Transport>(host_, uint16_t(port), 1, 0, cut_after_s_);
            }
        } catch (const std::runtime_error &) {  // the name of the host cannot be resolved now
        }
        transport = transport_;
        was_found_ |= transport != nullptr;
        return transport ? 0 : was_found_ ? EHOSTDOWN : ENOLCK;
    }

    int ask(uint32_t procedure, const User &who, const Writer &arguments, Range *holder = nullptr) {
        enum { GRANTED = 0, DENIED = 1, GRACE_PERIOD = 4, STALE_HANDLE = 7 };
        std::shared_ptr<Transport> transport;
        if (int error = connect(transport)) return error;
        CallPtr call = transport->start(Kind::CHANGE, PROGRAM, 4, procedure, who, arguments.bytes, 0);
        if (int error = transport->finish(call, true)) {
            std::lock_guard lock(mutex_);
            if (transport_ == transport) transport_ = nullptr;
            return error == EHOSTDOWN || error == EINTR ? error : ENOLCK;
        }
        Reader reader(call->answer());
        reader.opaque(OBJECT_MAX);
        uint32_t status = reader.u32();
        if (status == DENIED && holder) {
            holder->is_exclusive = reader.u32();
            reader.u32();
            reader.opaque(OBJECT_MAX);
            holder->begin = reader.u64();
            uint64_t length = reader.u64();
            holder->end = length && length <= INT64_MAX - holder->begin ? holder->begin + length : Range::END;
        }
        if (!reader.is_whole()) return ENOLCK;
        switch (status) {
            case GRANTED: return 0;
            case DENIED: return EAGAIN;
            case GRACE_PERIOD: return EBUSY;
            case STALE_HANDLE: return ESTALE;
            default: return ENOLCK;
        }
    }

    const std::string host_;
    const double cut_after_s_;
    std::mutex mutex_;
    std::shared_ptr<Transport> transport_;
    bool is_stopping_ = false, was_found_ = false;
};

}  // namespace ctdbpy_cache
