// SPDX-License-Identifier: GPL-3.0-or-later
// Files that another host has changed while a program here was reading them.
//
// The program keeps the kernel's old inode, with its pages and with what the disk has of the old version. Later opens
// get another inode. Where the old version is not here, reading ends with ESTALE. A file that has only grown is
// followed, so that logs can be read: it is longer, and the first and the last bytes that the kernel has got are still
// the same.
#pragma once

#include "file_ops.hpp"

namespace ctdbpy_cache {

class Snapshots {
  public:
    Snapshots(Core &core, NamespaceOps &names, FileOps &files) : core_(core), names_(names), files_(files) {}

    int read(const NodePtr &node, const User &who, uint64_t offset, size_t size, std::string &bytes) {
        std::unique_lock lock(core_.mutex);
        if (node->is_live) {  // the program has taken a lock, and so asked for the present content
            uint64_t id = node->successor->id;
            lock.unlock();
            return files_.read(node->successor, id, who, offset, size, bytes);
        }
        uint64_t end = std::min(offset + size, node->attr.size);
        bytes.clear();
        if (offset < end && !node->read_spare(offset, end, bytes) && !read_cached(lock, *node, offset, end, bytes)) {
            if (int error = fetch(lock, *node, who, offset)) return error;
            if (!node->read_spare(offset, end, bytes)) return ESTALE;
        }
        node->hand_out(offset, bytes);
        return 0;
    }

    // Lets a program that has paused at the end see what was appended. Without the pause, `cat` would never get to the
    // end of a busy log.
    void follow(const NodePtr &node, const User &who) {
        static constexpr double PAUSE_S = 0.05;
        std::unique_lock lock(core_.mutex);
        bool is_at_end = node->last.offset + node->last.length >= node->attr.size;
        bool has_paused = is_at_end && now_s() - node->read_s >= PAUSE_S;
        if (!node->is_live && (node->is_rewritten || !has_paused || core_.source->is_cut())) return;
        lock.unlock();
        int error = names_.getattr(node->successor, who);
        lock.lock();
        if (error == ESTALE) node->is_rewritten = true;
        if (error || node->successor->is_busy()) return;
        Attr now = node->successor->attr;
        if (node->is_live || (!compare(lock, *node, who, now) && now.size >= node->attr.size)) node->attr = now;
    }

  private:
    static constexpr size_t SPARE = 1 << 20;

    bool read_cached(std::unique_lock<std::mutex> &lock, Node &node, uint64_t offset, uint64_t end,
                     std::string &bytes) {
        DataPtr data = node.data;
        if (!data || end > data->version.size) return false;
        std::string chunk;
        for (uint64_t at = offset; at < end; at = offset + bytes.size()) {
            size_t i = at / DataFile::CHUNK;
            while (data->states[i] == DataFile::FETCHING)
                if (core_.wait(lock)) return false;
            if (data->states[i] == DataFile::ABSENT) return false;
            uint32_t sum = data->sums[i];
            lock.unlock();
            bool is_ok = data->read(i, data->version.size, chunk) && (!sum || checksum(chunk) == sum);
            lock.lock();
            if (!is_ok) return false;
            bytes.append(chunk, at % DataFile::CHUNK, end - at);
        }
        return true;
    }

    int fetch(std::unique_lock<std::mutex> &lock, Node &node, const User &who, uint64_t offset) {
        if (node.is_rewritten) return ESTALE;
        auto piece = std::make_shared<Piece>(Piece{offset, {}});
        size_t count = std::min<uint64_t>(SPARE, node.attr.size - offset);
        Attr now;
        lock.unlock();
        int error = core_.source->read(who, node.handle, offset, count, false, piece->bytes, now);
        core_.counters.fetched_bytes += piece->bytes.size();
        lock.lock();
        if (!error) error = compare(lock, node, who, now);
        if (!error) node.spare = piece;
        return error == EAGAIN ? ESTALE : error;
    }

    // Returns 0 if the file with these attributes begins with the snapshot, and ESTALE if not.
    int compare(std::unique_lock<std::mutex> &lock, Node &node, const User &who, const Attr &now) {
        if (now.version().has_content_of(node.attr.version())) return 0;
        node.is_rewritten |= now.size <= node.attr.size;
        for (Sample sample : {node.first, node.last}) {
            if (node.is_rewritten || !sample.length) continue;
            std::string bytes;
            Attr later;
            lock.unlock();
            int error = core_.source->read(who, node.handle, sample.offset, sample.length, false, bytes, later);
            lock.lock();
            if (error) return error;
            node.is_rewritten |= checksum(bytes) != sample.sum;
        }
        if (node.is_rewritten) return ESTALE;
        if (!node.first.length) node.data = nullptr;  // nothing was compared, so the old chunks may not fit
        return 0;
    }

    Core &core_;
    NamespaceOps &names_;
    FileOps &files_;
};

}  // namespace ctdbpy_cache
