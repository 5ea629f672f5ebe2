// SPDX-License-Identifier: GPL-3.0-or-later
// The procedures of NFS version 3 and of its mount protocol (RFC 1813). Each returns 0 or an errno.
#pragma once

#include "rpc.hpp"

namespace ctdbpy_cache {

// One answer. It keeps its call, which owns the bytes that `reader` refers to.
struct Reply {
    CallPtr call;
    Reader reader;
    bool was_repeated() const { return call && call->was_repeated; }
};

class Nfs : public Source {
  public:
    static constexpr uint32_t DIRECTORY_BYTES = 64 << 10;

    // Each connection gets a part of a small file. After a lost packet, TCP sends only a few in each round trip.
    static size_t stripe_of(size_t length) { return std::max<size_t>(4096, (length / STRIPES + 4095) & ~4095ul); }

    Nfs(const std::string &host, uint16_t port, uint16_t mount_port, const std::string &path, double cut_after_s,
        bool fails_when_cut, bool sends_copies)
        : transport_(host, port, QUICK_LINKS, 8, cut_after_s, sends_copies),
          mount_([=] { return mount(host, mount_port, path, cut_after_s); }),
          fails_when_cut_(fails_when_cut) {}

    Handle root() override { return mount_(); }
    double cut_since_s() override { return transport_.cut_since_s(); }
    void stop() override { transport_.stop(); }

    Statistics statistics() override {
        return {{"calls", double(transport_.calls())},
                {"asked_again", double(transport_.asked_again())},
                {"copied_bytes", double(transport_.copied_bytes())},
                {"repeated_calls", double(transport_.repeated())}};
    }

    int getattr(const User &who, const std::string &handle, Attr &attr,
                WaitPolicy policy = WaitPolicy::NEEDED) override {
        Reply reply;
        int error = ask(1, who, Writer().opaque(handle), reply, 200, policy);
        if (!error) attr = read_attr(reply.reader);
        return end(reply, error);
    }

    int setattr(const User &who, const std::string &handle, const NewAttr &wanted, Change &change) override {
        Writer arguments;
        arguments.opaque(handle);
        write_new_attr(arguments, wanted);
        Reply reply;
        int error = ask(2, who, arguments.u32(0), reply, 200);
        change = read_change(reply.reader);
        return end(reply, error);
    }

    int lookup(const User &who, const std::string &directory, const std::string &name, NewEntry &found,
               WaitPolicy policy = WaitPolicy::NEEDED) override {
        Reply reply;
        int error = ask(3, who, Writer().opaque(directory).opaque(name), reply, 300, policy);
        if (!error) {
            found.handle = reply.reader.opaque(HANDLE_MAX);
            found.attr = read_optional_attr(reply.reader);
        }
        return end(reply, error);
    }

    int readlink(const User &who, const std::string &handle, std::string &target) override {
        Reply reply;
        int error = ask(5, who, Writer().opaque(handle), reply, 300);
        read_optional_attr(reply.reader);
        if (!error) target = reply.reader.opaque(PATH_MAX_BYTES);
        return end(reply, error);
    }

    int read(const User &who, const std::string &handle, uint64_t offset, size_t count, bool in_stripes,
             std::string &bytes, Attr &attr) override {
        size_t stripe = in_stripes ? stripe_of(count) : std::min<size_t>(count, 1 << 20);
        auto length_at = [&](size_t at) { return uint32_t(std::min(stripe - at % stripe, count - at)); };
        auto arguments = [&](size_t at) { return Writer().opaque(handle).u64(offset + at).u32(length_at(at)); };
        std::vector<CallPtr> begun;
        for (size_t at = 0; at < count; at += stripe) begun.push_back(begin(6, who, arguments(at), length_at(at)));
        bytes.clear();
        bytes.reserve(count);
        int error = 0;
        for (bool is_end = false; !error && !is_end && bytes.size() < count;) {
            Reply reply;
            size_t at = bytes.size();
            CallPtr call = at % stripe ? nullptr : begun[at / stripe];
            if ((error = ask(6, who, arguments(at), reply, length_at(at), WaitPolicy::NEEDED, call))) break;
            std::optional<Attr> now = read_optional_attr(reply.reader);
            reply.reader.u32();
            is_end = reply.reader.u32();
            bytes.append(reply.reader.opaque(length_at(at)));
            is_end |= bytes.size() == at;
            if ((error = end(reply, now ? 0 : getattr(who, handle, now.emplace())))) break;
            if (at && now->version() != attr.version()) error = EAGAIN;
            if (!at || attr.ctime <= now->ctime) attr = *now;
        }
        for (const CallPtr &call : begun) transport_.cancel(call);
        return error;
    }

    int write(const User &who, const std::string &handle, uint64_t offset, std::string_view bytes, bool in_stripes,
              std::vector<Change> &changes) override {
        size_t stripe = in_stripes ? stripe_of(bytes.size()) : bytes.size();
        if (int error = limit_write(who, handle, stripe)) return error;
        std::vector<std::pair<size_t, CallPtr>> begun;
        for (size_t at = 0; at < bytes.size(); at += stripe)
            begun.emplace_back(at, begin(7, who, write_arguments(handle, offset + at, bytes.substr(at, stripe)), 200));
        int first_error = 0;
        for (auto &[at, call] : begun) {
            std::string_view rest = bytes.substr(at, stripe);
            while (!rest.empty()) {
                Reply reply;
                uint64_t place = offset + uint64_t(rest.data() - bytes.data());
                int error = ask(7, who, write_arguments(handle, place, rest), reply, 200, WaitPolicy::NEEDED, call);
                changes.push_back(read_change(reply.reader));
                size_t written = error ? 0 : std::min<size_t>(reply.reader.u32(), rest.size());
                error = end(reply, error);
                if (!error && !written) error = EIO;
                if (error) {
                    if (!first_error) first_error = error;
                    break;
                }
                rest.remove_prefix(written);
                call = nullptr;
            }
        }
        return first_error;
    }

    int create(const User &who, const std::string &directory, const std::string &name, const NewAttr &wanted,
               const std::optional<uint64_t> &verifier, NewEntry &made, Change &change) override {
        Writer arguments;
        arguments.opaque(directory).opaque(name).u32(verifier ? 2 : 0);
        if (verifier)
            arguments.u64(*verifier);
        else
            write_new_attr(arguments, wanted);
        int error = make(8, who, arguments, made, change);
        // The server recognises a repeated call by its verifier. So this file is another client's, perhaps its lock.
        return error == EALREADY ? EEXIST : error;
    }

    int mkdir(const User &who, const std::string &directory, const std::string &name, const NewAttr &wanted,
              NewEntry &made,
              Change &change) override {
        Writer arguments;
        arguments.opaque(directory).opaque(name);
        write_new_attr(arguments, wanted);
        return make(9, who, arguments, made, change);
    }

    int symlink(const User &who, const std::string &directory, const std::string &name, const std::string &target,
                NewEntry &made, Change &change) override {
        Writer arguments;
        arguments.opaque(directory).opaque(name);
        write_new_attr(arguments, NewAttr{.mode = 0777});
        return make(10, who, arguments.opaque(target), made, change);
    }

    int mknod(const User &who, const std::string &directory, const std::string &name, mode_t mode, dev_t device,
              const NewAttr &wanted, NewEntry &made, Change &change) override {
        bool is_device = S_ISCHR(mode) || S_ISBLK(mode);
        Writer arguments;
        arguments.opaque(directory).opaque(name);
        arguments.u32(S_ISBLK(mode) ? 3 : S_ISCHR(mode) ? 4 : S_ISSOCK(mode) ? 6 : 7);
        write_new_attr(arguments, wanted);
        if (is_device) arguments.u32(major(device)).u32(minor(device));
        return make(11, who, arguments, made, change);
    }

    int remove(const User &who, const std::string &directory, const std::string &name, bool is_directory,
               Change &change) override {
        Reply reply;
        int error = ask(is_directory ? 13 : 12, who, Writer().opaque(directory).opaque(name), reply, 200);
        change = read_change(reply.reader);
        // The first sending has removed it, and its answer was lost.
        if (error == ENOENT && reply.was_repeated()) error = 0;
        return end(reply, error);
    }

    int rename(const User &who, const std::string &from, const std::string &name, const std::string &to,
               const std::string &new_name, Change &from_change, Change &to_change, bool &was_repeated) override {
        Reply reply;
        int error = ask(14, who, Writer().opaque(from).opaque(name).opaque(to).opaque(new_name), reply, 300);
        from_change = read_change(reply.reader);
        to_change = read_change(reply.reader);
        was_repeated = reply.was_repeated();
        return end(reply, error);
    }

    int link(const User &who, const std::string &handle, const std::string &directory, const std::string &name,
             std::optional<Attr> &attr, Change &change, bool &was_repeated) override {
        Reply reply;
        int error = ask(15, who, Writer().opaque(handle).opaque(directory).opaque(name), reply, 300);
        attr = read_optional_attr(reply.reader);
        change = read_change(reply.reader);
        was_repeated = reply.was_repeated();
        return end(reply, error);
    }

    int list(const User &who, const std::string &directory, std::vector<ListedEntry> &listed, std::optional<Attr> &attr,
             WaitPolicy policy) override {
        uint64_t cookie = 0;
        std::string verifier(8, '\0');
        while (true) {
            Writer arguments;
            arguments.opaque(directory).u64(cookie).fixed(verifier).u32(DIRECTORY_BYTES).u32(DIRECTORY_BYTES);
            Reply reply;
            int error = ask(17, who, arguments, reply, cookie ? DIRECTORY_BYTES : 4096, policy);
            std::optional<Attr> now = read_optional_attr(reply.reader);
            if (error) return error;
            if (!cookie) attr = now;
            verifier = reply.reader.fixed(8);
            uint64_t before = cookie;
            while (reply.reader.u32()) {
                ListedEntry entry;
                entry.fileid = reply.reader.u64();
                entry.name = reply.reader.opaque(NAME_MAX_BYTES);
                cookie = reply.reader.u64();
                entry.attr = read_optional_attr(reply.reader);
                if (reply.reader.u32()) entry.handle = reply.reader.opaque(HANDLE_MAX);
                if (!reply.reader.is_whole()) return EBADMSG;
                if (entry.name != "." && entry.name != "..") listed.push_back(std::move(entry));
            }
            bool is_end = reply.reader.u32();
            if (!reply.reader.is_whole()) return EBADMSG;
            if (is_end) return 0;
            if (cookie == before) return EBADMSG;  // it would never end
        }
    }

    int statfs(const User &who, const std::string &handle, struct statvfs &found, WaitPolicy policy) override {
        static constexpr uint64_t BLOCK = 4096;
        Reply reply;
        int error = ask(18, who, Writer().opaque(handle), reply, 200, policy);
        read_optional_attr(reply.reader);
        if (!error) {
            found.f_bsize = found.f_frsize = BLOCK;
            found.f_blocks = reply.reader.u64() / BLOCK;
            found.f_bfree = reply.reader.u64() / BLOCK;
            found.f_bavail = reply.reader.u64() / BLOCK;
            found.f_files = reply.reader.u64();
            found.f_ffree = reply.reader.u64();
            found.f_favail = reply.reader.u64();
            found.f_namemax = NAME_MAX_BYTES;
        }
        return end(reply, error);
    }

    // Asks the port mapper and the mount service for the handle of an exported directory.
    static std::string mount(const std::string &host, uint16_t mount_port, const std::string &path, double limit_s) {
        static constexpr uint32_t PORT_MAPPER = 100000, MOUNT = 100005, TCP = 6;
        auto call = [&](uint16_t port, uint32_t program, uint32_t version, uint32_t procedure,
                        const Writer &arguments) {
            Transport transport(host, port, 1, 0, limit_s);
            CallPtr asked = transport.start(Kind::QUERY, program, version, procedure, User{}, arguments.bytes, 0);
            int error = transport.finish(asked, true);
            if (error)
                throw std::runtime_error("cannot mount '" + host + ":" + path + "': port " + std::to_string(port) +
                                         " does not answer: " + strerror(error));
            return std::string(asked->answer());
        };
        if (!mount_port) {
            std::string said = call(111, PORT_MAPPER, 2, 3, Writer().u32(MOUNT).u32(3).u32(TCP).u32(0));
            mount_port = uint16_t(Reader(said).u32());
            if (!mount_port)
                throw std::runtime_error("cannot mount '" + host + ":" + path + "': it has no mount service for TCP");
        }
        std::string said = call(mount_port, MOUNT, 3, 1, Writer().opaque(path));
        Reader reader(said);
        uint32_t status = reader.u32();
        std::string handle(status ? std::string_view() : reader.opaque(HANDLE_MAX));
        if (handle.empty())
            throw std::runtime_error("cannot mount '" + host + ":" + path + "': the server says: " +
                                     strerror(status ? error_of(status) : EBADMSG));
        return handle;
    }

  private:
    static constexpr uint32_t PROGRAM = 100003;
    static constexpr size_t STRIPES = 16, QUICK_LINKS = STRIPES + 4;  // some are recovering from a lost packet

    static Kind kind_of(uint32_t procedure, size_t bytes) {
        bool is_query = procedure <= 6 && procedure != 2;  // up to READ, but SETATTR
        is_query |= procedure >= 16 && procedure <= 20;    // from READDIR to PATHCONF
        return bytes > 32 << 10 ? Kind::LONG : is_query ? Kind::QUERY : Kind::CHANGE;
    }

    CallPtr begin(uint32_t procedure, const User &who, const Writer &arguments, size_t weight) {
        Kind kind = kind_of(procedure, arguments.bytes.size() + (procedure == 6 ? weight : 0));
        return transport_.start(kind, PROGRAM, 3, procedure, who, arguments.bytes, weight, gives_up());
    }

    bool gives_up() const { return fails_when_cut_ || sends_once; }

    // `begun`: the call, if it is in flight already. Its arguments are needed again if the server says "later".
    int ask(uint32_t procedure, const User &who, const Writer &arguments, Reply &reply, size_t weight,
            WaitPolicy policy = WaitPolicy::NEEDED, CallPtr begun = nullptr) {
        static constexpr uint32_t TRY_LATER = 10008;
        for (int pause_ms = 100;; pause_ms = std::min(2 * pause_ms, 2000)) {
            if (policy == WaitPolicy::UNLESS_CUT && is_cut()) return EHOSTDOWN;
            reply.call = begun ? begun : begin(procedure, who, arguments, weight);
            int error = transport_.finish(reply.call, policy == WaitPolicy::UNLESS_CUT || gives_up());
            if (error) return error;
            reply.reader = Reader(reply.call->answer());
            uint32_t status = reply.reader.u32();
            if (status != TRY_LATER) return status ? error_of(status) : 0;
            std::this_thread::sleep_for(std::chrono::milliseconds(pause_ms));
            if (program_was_killed && program_was_killed()) return EINTR;
            begun = nullptr;
        }
    }

    // Shortens `length` to what the server takes in one WRITE. It may refuse a longer one, or close the connection.
    int limit_write(const User &who, const Handle &handle, size_t &length) {
        static constexpr uint32_t ALWAYS_TAKEN = 8192;
        if (length <= ALWAYS_TAKEN) return 0;
        if (!write_bytes_max_) {
            Reply reply;
            int error = ask(19, who, Writer().opaque(handle), reply, 200);
            read_optional_attr(reply.reader);
            reply.reader.fixed(12);  // the limits for READ
            uint32_t most = reply.reader.u32();
            if ((error = end(reply, error))) return error;
            write_bytes_max_ = std::max(most, ALWAYS_TAKEN);
        }
        length = std::min<size_t>(length, write_bytes_max_);
        return 0;
    }

    static Writer write_arguments(const std::string &handle, uint64_t offset, std::string_view bytes) {
        static constexpr uint32_t FILE_SYNC = 2;
        Writer arguments;
        arguments.bytes.reserve(bytes.size() + 100);
        arguments.opaque(handle).u64(offset).u32(uint32_t(bytes.size())).u32(FILE_SYNC).opaque(bytes);
        return arguments;
    }

    static int end(const Reply &reply, int error) { return error ? error : reply.reader.is_whole() ? 0 : EBADMSG; }

    int make(uint32_t procedure, const User &who, const Writer &arguments, NewEntry &made, Change &change) {
        Reply reply;
        int error = ask(procedure, who, arguments, reply, 400);
        if (!error) {
            if (reply.reader.u32()) made.handle = reply.reader.opaque(HANDLE_MAX);
            made.attr = read_optional_attr(reply.reader);
        }
        change = read_change(reply.reader);
        // The caller finds out whether its own first sending made what exists now.
        if (error == EEXIST && reply.was_repeated()) error = EALREADY;
        return end(reply, error);
    }

    static int error_of(uint32_t status) {
        switch (status) {
            case 63: return ENAMETOOLONG;
            case 66: return ENOTEMPTY;
            case 69: return EDQUOT;
            case 70: return ESTALE;
            case 71: return EREMOTE;
            case 10001: return ESTALE;
            case 10004: return EOPNOTSUPP;
            case 10007: return EOPNOTSUPP;
            default: return status < 32 ? int(status) : EIO;  // the first ones have Linux's numbers
        }
    }

    static Time read_time(Reader &reader) {
        uint32_t s = reader.u32();
        return {s, reader.u32()};
    }

    static Attr read_attr(Reader &reader) {
        Attr attr;
        for (uint32_t *field : {&attr.type, &attr.mode, &attr.nlink, &attr.uid, &attr.gid}) *field = reader.u32();
        attr.size = reader.u64();
        attr.used = reader.u64();
        attr.major = reader.u32();
        attr.minor = reader.u32();
        reader.u64();
        attr.fileid = reader.u64();
        attr.atime = read_time(reader);
        attr.mtime = read_time(reader);
        attr.ctime = read_time(reader);
        return attr;
    }

    static std::optional<Attr> read_optional_attr(Reader &reader) {
        if (!reader.u32()) return {};
        Attr attr = read_attr(reader);
        return reader.is_whole() ? std::optional(attr) : std::nullopt;
    }

    static Change read_change(Reader &reader) {
        Change change;
        if (reader.u32()) {
            Version before;
            before.size = reader.u64();
            before.mtime = read_time(reader);
            before.ctime = read_time(reader);
            if (reader.is_whole()) change.before = before;
        }
        change.after = read_optional_attr(reader);
        return change;
    }

    static void write_new_attr(Writer &writer, const NewAttr &wanted) {
        for (const auto &field : {wanted.mode, wanted.uid, wanted.gid}) {
            writer.u32(field.has_value());
            if (field) writer.u32(*field);
        }
        writer.u32(wanted.size.has_value());
        if (wanted.size) writer.u64(*wanted.size);
        for (auto [when, time] :
             {std::pair(wanted.set_atime, wanted.atime), std::pair(wanted.set_mtime, wanted.mtime)}) {
            writer.u32(when);
            if (when == NewAttr::GIVEN) writer.u32(time.s).u32(time.ns);
        }
    }

    Transport transport_;
    const std::function<Handle()> mount_;
    const bool fails_when_cut_;
    std::atomic<uint32_t> write_bytes_max_ = 0;
};

}  // namespace ctdbpy_cache
