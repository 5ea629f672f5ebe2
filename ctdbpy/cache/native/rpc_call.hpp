// SPDX-License-Identifier: GPL-3.0-or-later
// One call to an RPC server (RFC 5531): its bytes, and how far it has got.
#pragma once

#include <condition_variable>

#include "source.hpp"
#include "xdr.hpp"

namespace ctdbpy_cache {

enum class Kind {
    QUERY,  // small, and changes nothing
    CHANGE,    // small
    LONG,
};

struct Call {
    Kind kind = Kind::CHANGE;
    std::string request;
    std::string reply;
    size_t results = 0;  // where they begin in `reply`
    uint32_t xid = 0;
    size_t weight = 0;
    size_t link = 0;
    double began_s = 0, again_s = 0, tail_probe_s = 0;
    int error = 0;
    bool is_done = false, was_sent = false, was_repeated = false, is_abandoned = false;
    bool is_once = sends_once;
    std::condition_variable ended;
    std::shared_ptr<Call> second;  // the same query, on another connection
    std::weak_ptr<Call> first;

    std::string_view answer() const { return std::string_view(reply).substr(results); }
};
using CallPtr = std::shared_ptr<Call>;

inline void write_request(Call &call, uint32_t program, uint32_t version, uint32_t procedure, const User &who,
                          std::string_view arguments) {
    static constexpr size_t GROUPS_MAX = 16;
    Writer head;
    head.bytes.reserve(arguments.size() + 200);
    size_t groups = std::min(who.groups.size(), GROUPS_MAX);
    head.u32(0).u32(call.xid).u32(0).u32(2).u32(program).u32(version).u32(procedure);
    head.u32(1)
        .u32(uint32_t(24 + 4 * groups))
        .u32(0)
        .opaque("ctdb")
        .u32(who.uid)
        .u32(who.gid)
        .u32(uint32_t(groups));
    for (size_t i = 0; i < groups; i++) head.u32(who.groups[i]);
    head.u32(0).u32(0).fixed(arguments);
    uint32_t mark = htonl(uint32_t(head.bytes.size() - 4) | 0x80000000u);
    memcpy(head.bytes.data(), &mark, 4);
    call.request = std::move(head.bytes);
}

}  // namespace ctdbpy_cache
