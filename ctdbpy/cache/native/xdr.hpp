// SPDX-License-Identifier: GPL-3.0-or-later
// Bytes of RPC messages: XDR (RFC 4506), big endian, in units of four bytes.
#pragma once

#include <arpa/inet.h>

#include <cstdint>
#include <string>
#include <string_view>

namespace ctdbpy_cache {

class Writer {
  public:
    std::string bytes;

    Writer &u32(uint32_t value) {
        uint32_t big = htonl(value);
        bytes.append(reinterpret_cast<const char *>(&big), sizeof big);
        return *this;
    }

    Writer &u64(uint64_t value) { return u32(uint32_t(value >> 32)).u32(uint32_t(value)); }

    // Bytes of a length that both sides know, a multiple of four.
    Writer &fixed(std::string_view value) {
        bytes.append(value);
        return *this;
    }

    Writer &opaque(std::string_view value) {
        u32(uint32_t(value.size()));
        bytes.append(value);
        bytes.append((4 - value.size() % 4) % 4, '\0');
        return *this;
    }
};

// Reads what a server has sent. After the first value that is not there, all others are 0 and `is_whole` is false.
class Reader {
  public:
    Reader() = default;
    explicit Reader(std::string_view bytes) : left_(bytes) {}

    bool is_whole() const { return is_whole_; }
    size_t left() const { return left_.size(); }

    uint32_t u32() {
        std::string_view four = fixed(4);
        if (four.empty()) return 0;
        uint32_t big;
        four.copy(reinterpret_cast<char *>(&big), sizeof big);
        return ntohl(big);
    }

    uint64_t u64() {
        uint64_t high = u32();
        return high << 32 | u32();
    }

    std::string_view fixed(size_t length) {
        if (length > left_.size()) {
            is_whole_ = false;
            left_ = {};
            return {};
        }
        std::string_view found = left_.substr(0, length);
        left_.remove_prefix(length);
        return found;
    }

    std::string_view opaque(size_t limit) {
        size_t length = u32();
        if (length > limit) {
            is_whole_ = false;
            left_ = {};
            return {};
        }
        std::string_view found = fixed(length);
        fixed((4 - length % 4) % 4);
        return found;
    }

  private:
    std::string_view left_;
    bool is_whole_ = true;
};

}  // namespace ctdbpy_cache
