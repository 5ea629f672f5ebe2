// SPDX-License-Identifier: GPL-3.0-or-later
// Open files: read from the cache, and written through to the main site. Only close and fsync wait for the writes.
#pragma once

#include "chunks.hpp"
#include "namespace_ops.hpp"

namespace ctdbpy_cache {

class FileOps {
  public:
    FileOps(Core &core, NamespaceOps &names, Chunks &chunks) : core_(core), names_(names), chunks_(chunks) {}

    // Fetches a small file whole, and the beginning of a large one. An open can still be retried if the file has
    // been changed or replaced; a read cannot. Called with the lock held.
    int prepare_reading(std::unique_lock<std::mutex> &lock, const NodePtr &node, const User &who) {
        chunks_.fetch_siblings(*node, who);
        if (!node->opens) node->next_read = node->window = 0;
        int error = EAGAIN;
        node->openers++;
        for (int tries = 0; tries < 3 && error == EAGAIN; tries++) {
            error = 0;
            if (node->is_busy() || !node->attr.size) break;
            DataPtr data = core_.data_of(*node);
            size_t last = node->attr.size <= SMALL ? (node->attr.size - 1) / DataFile::CHUNK : 0;
            if (!data)
                error = ENOSPC;
            else if (Chunks::lacks(*data, 0, last))
                error = chunks_.fetch_range(lock, node, data, who, 0, last);
        }
        if (error == EAGAIN || error == ENOSPC) error = node->attr.size <= SMALL ? fetch_spare(lock, *node, who, 0) : 0;
        node->openers--;
        if (error) chunks_.save_and_close_later(node);
        return error;
    }

    // After the last close: has the checksums written, and removes a file without a name. Called with the lock held.
    void close(const NodePtr &node, const User &who) {
        node->is_filled_here = false;
        if (std::exchange(node->spare, nullptr)) node->outdate_pages();
        node->close_data();
        if (node->data) chunks_.save_and_close_later(node);
        if (node->hidden) core_.senders.add([this, node, who] { names_.remove_hidden(node, who); });
    }

    // Reads for the kernel's inode `id`.
    int read(const NodePtr &node, uint64_t id, const User &who, uint64_t offset, size_t size, std::string &bytes) {
        std::unique_lock lock(core_.mutex);
        for (int tries = 0; node->id == id; tries++) {
            uint64_t end = std::min(offset + size, node->attr.size);
            int error = 0;
            if (offset >= end)
                bytes.clear();
            else if (!node->read_spare(offset, end, bytes))
                error = tries < 3 ? read_cached(lock, node, who, offset, end, bytes) : ENOSPC;
            if (node->id != id) break;
            if (!error) {
                node->hand_out(offset, bytes);
                core_.count(*node, &Traffic::read, bytes.size());
                return 0;
            }
            if (error != EAGAIN && error != ENOSPC) return error;
            if (tries > 20) return EIO;
            if (drain(lock, node)) return EINTR;
            if (error == ENOSPC && (error = fetch_spare(lock, *node, who, offset))) return error;
        }
        return MOVED;
    }

    // Without a place, it appends.
    int write(const NodePtr &node, const User &who, std::optional<uint64_t> place, std::string_view bytes) {
        std::unique_lock lock(core_.mutex);
        uint64_t offset = place.value_or(node->attr.size);
        if (!node->writing) node->writing = std::make_unique<PendingWrites>();
        // Later bytes for the same place must not arrive first.
        while (core_.unsent > Core::UNSENT_MAX || must_wait(*node->writing, offset, offset + bytes.size())) {
            send(node, true);
            if (core_.wait(lock)) return EINTR;
            if (!node->writing) node->writing = std::make_unique<PendingWrites>();
        }
        PendingWrites &writing = *node->writing;
        if (writing.error) return std::exchange(writing.error, 0);
        if (!writing.is_busy()) {
            writing.changes.clear();
            writing.has_failed = false;
            core_.data_of(*node);
            writing.began = node->attr.version();
            writing.began_s = now_s();
            if (!node->attr.size) node->is_filled_here = true;
            core_.writers.insert(node);
        }
        writing.who = who;
        node->spare = nullptr;
        node->outdate_pages();
        core_.count(*node, &Traffic::written, bytes.size());
        if (writing.queue.empty()) writing.since_s = now_s();
        enqueue(writing, offset, bytes);
        writing.storing++;
        store(lock, *node, offset, bytes);
        writing.storing--;
        send(node, false);
        finish_writes(node);
        return 0;
    }

    // Waits until the main site has all that was written. Returns the error of a failed write, once. `keeps_error`:
    // the program did not ask for it, and gets it at its next write or close.
    int flush(const NodePtr &node, bool keeps_error = false) {
        std::unique_lock lock(core_.mutex);
        if (drain(lock, node)) return EINTR;
        if (!node->writing || keeps_error) return 0;
        return std::exchange(node->writing->error, 0);
    }

    // Sets attributes. Unsent writes go first, and a new length also holds for what is cached.
    int setattr(const NodePtr &node, const User &who, const NewAttr &wanted) {
        if (int error = flush(node, true)) return error;
        if (wanted.size) {
            std::unique_lock lock(core_.mutex);
            DataPtr data = node->data;
            while (data && data->is_fetching())
                if (core_.wait(lock)) return EINTR;
        }
        return names_.setattr(node, who, wanted);
    }

    // Sends writes that are a second old, although their file is still open.
    void tick() {
        std::lock_guard lock(core_.mutex);
        std::vector<NodePtr> writers(core_.writers.begin(), core_.writers.end());
        for (const NodePtr &node : writers)
            if (node->writing && now_s() - node->writing->since_s > 1) send(node, true);
    }

    // Waits until nothing is unsent, at most this long. Returns whether that is so.
    bool finish(double limit_s) {
        std::unique_lock lock(core_.mutex);
        for (double end_s = now_s() + limit_s; !core_.writers.empty() && now_s() < end_s;) {
            for (const NodePtr &node : std::vector<NodePtr>(core_.writers.begin(), core_.writers.end()))
                send(node, true);
            core_.wait(lock);
        }
        return core_.writers.empty();
    }

  private:
    static constexpr size_t PIECE = DataFile::CHUNK, SMALL = 1 << 20;

    int drain(std::unique_lock<std::mutex> &lock, const NodePtr &node) {
        while (node->is_busy()) {
            send(node, true);
            if (core_.wait(lock)) return EINTR;
        }
        return 0;
    }

    // Returns EAGAIN if the file has changed or has unsent writes in the way, and ENOSPC if the disk cannot be used.
    int read_cached(std::unique_lock<std::mutex> &lock, const NodePtr &node, const User &who, uint64_t offset,
                    uint64_t end, std::string &bytes) {
        DataPtr data = node->is_busy() ? node->data : core_.data_of(*node);
        if (!data || end > data->version.size) return ENOSPC;
        size_t first = offset / DataFile::CHUNK, last = (end - 1) / DataFile::CHUNK;
        if (node->is_busy() && (node->writing->storing || !Chunks::has(*data, first, last))) return EAGAIN;
        chunks_.plan_ahead(node, data, who, offset, end);
        if (int error = chunks_.fetch_range(lock, node, data, who, first, last)) return error;
        lock.unlock();
        bytes.resize(end - offset);
        ssize_t count = pread(data->fd, bytes.data(), bytes.size(), off_t(offset));
        lock.lock();
        return count == ssize_t(bytes.size()) ? 0 : ENOSPC;
    }

    // Reads into memory with one call: for a full disk, or a file that changes all the time.
    int fetch_spare(std::unique_lock<std::mutex> &lock, Node &node, const User &who, uint64_t offset) {
        auto piece = std::make_shared<Piece>(Piece{offset, {}});
        Attr attr;
        Version before = node.attr.version();
        double asked_s = now_s();
        lock.unlock();
        int error = core_.source->read(who, node.handle, offset, SMALL, false, piece->bytes, attr);
        core_.counters.fetched_bytes += piece->bytes.size();
        lock.lock();
        if (error == ESTALE) core_.invalidate_name(node);
        if (error) return error == EAGAIN ? 0 : error;
        core_.note(node, attr, asked_s);
        bool is_whole = piece->end() == std::min(offset + SMALL, attr.size);
        // The attributes are from after the reading. If they are new, this part may not fit the file's other parts.
        bool fits = before == attr.version() || (!offset && attr.size <= SMALL) || node.is_live;
        if (is_whole && fits && !node.is_busy() && node.attr.version() == attr.version()) node.spare = piece;
        return 0;
    }

    // Whether these bytes lie partly over others that are not at the main site yet.
    static bool must_wait(const PendingWrites &writing, uint64_t offset, uint64_t end) {
        for (const auto &[begin, stop] : writing.in_flight)
            if (offset < stop && begin < end) return true;
        for (const Piece &piece : writing.queue)
            if (offset < piece.end() && piece.offset < end) return offset < piece.offset || end > piece.end();
        return false;
    }

    void enqueue(PendingWrites &writing, uint64_t offset, std::string_view bytes) {
        for (Piece &piece : writing.queue)
            if (offset >= piece.offset && offset < piece.end()) {  // written again before it was sent
                piece.bytes.replace(offset - piece.offset, bytes.size(), bytes);
                return;
            }
        core_.unsent += bytes.size();
        while (!bytes.empty()) {
            bool is_next = !writing.queue.empty() && writing.queue.back().end() == offset;
            if (!is_next || writing.queue.back().bytes.size() >= PIECE) writing.queue.push_back({offset, {}});
            std::string &last = writing.queue.back().bytes;
            size_t count = std::min(bytes.size(), PIECE - last.size());
            last.append(bytes.substr(0, count));
            bytes.remove_prefix(count);
            offset += count;
        }
    }

    // Puts written bytes into the cache's own file. Chunks that were not here stay so, unless these bytes are all that
    // they have. Called with the lock held, which it releases while it writes.
    void store(std::unique_lock<std::mutex> &lock, Node &node, uint64_t offset, std::string_view bytes) {
        if (offset + bytes.size() > DataFile::BYTES_MAX) node.data = nullptr;
        DataPtr data = node.data;
        uint64_t end = offset + bytes.size(), old = data ? data->version.size : node.attr.size;
        node.attr.size = std::max(node.attr.size, end);
        if (!data) return;
        size_t first = offset / DataFile::CHUNK, last = (end - 1) / DataFile::CHUNK;
        if (end > old) data->resize(end);
        uint64_t growth = end > old ? end - std::max(old, offset) : 0;
        for (size_t i = first; i <= last; i++) {
            while (data->states[i] == DataFile::FETCHING && core_.is_serving)
                core_.changed.wait_for(lock, std::chrono::milliseconds(250));
            uint64_t begin = i * DataFile::CHUNK, stop = std::max(begin, std::min(begin + DataFile::CHUNK, old));
            bool covers_all = offset <= begin && end >= stop, leaves_gap = offset > stop;
            // An unchecked chunk would have to be read first.
            bool is_here = (data->states[i] == DataFile::PRESENT || covers_all || stop == begin) && !leaves_gap;
            if (data->states[i] == DataFile::ABSENT && offset < stop)  // it fills a hole
                growth += std::min(end, stop) - std::max(offset, begin);
            data->states[i] = is_here ? DataFile::PRESENT : DataFile::ABSENT;
            data->sums[i] = 0;
        }
        size_t edge = old / DataFile::CHUNK;  // the chunk that was the last one is longer now
        if (old % DataFile::CHUNK && edge < first && data->states[edge] != DataFile::FETCHING)
            data->states[edge] = DataFile::ABSENT;
        data->is_saved = false;
        if (first == last && data->states[first] == DataFile::ABSENT) return;
        lock.unlock();
        bool is_kept = core_.store.reserve_space(data->id, growth) &&
                       pwrite(data->fd, bytes.data(), bytes.size(), off_t(offset)) == ssize_t(bytes.size());
        lock.lock();
        if (is_kept) return;
        for (size_t i = first; i <= last && i < data->states.size(); i++) data->states[i] = DataFile::ABSENT;
    }

    // Gives pieces to the senders: the full ones, or all. Called with the lock held.
    void send(const NodePtr &node, bool all) {
        PendingWrites *writing = node->writing.get();
        if (!writing) return;
        bool is_short = writing->queue.size() == 1 && writing->in_flight.empty();
        while (!writing->queue.empty() &&
               (all || writing->queue.size() > 1 || writing->queue.front().bytes.size() >= PIECE)) {
            auto piece = std::make_shared<Piece>(std::move(writing->queue.front()));
            writing->queue.pop_front();
            writing->in_flight.emplace_back(piece->offset, piece->end());
            core_.senders.add(
                [this, node, piece, is_short, who = writing->who] { deliver(node, *piece, who, is_short); });
        }
    }

    void deliver(const NodePtr &node, const Piece &piece, const User &who, bool is_short) {
        std::vector<Change> changes;
        int error = core_.source->write(who, node->handle, piece.offset, piece.bytes, is_short, changes);
        core_.counters.written_bytes += piece.bytes.size();
        std::lock_guard lock(core_.mutex);
        PendingWrites &writing = *node->writing;
        core_.unsent -= piece.bytes.size();
        auto own = std::find(writing.in_flight.begin(), writing.in_flight.end(), std::pair(piece.offset, piece.end()));
        writing.in_flight.erase(own);
        writing.changes.insert(writing.changes.end(), changes.begin(), changes.end());
        if (error == ESTALE) core_.invalidate_name(*node);
        if (error) {
            writing.error = node->write_error = error;
            writing.has_failed = true;
            node->failed_writes++;
        }
        finish_writes(node);
    }

    // When nothing is unsent any more: keeps the cached content if the file is what the writes here have made of it.
    // Called with the lock held.
    void finish_writes(const NodePtr &node) {
        core_.changed.notify_all();
        PendingWrites &writing = *node->writing;
        if (writing.is_busy()) return;
        core_.writers.erase(node);
        node->changed_here_s = now_s();
        std::vector<Change> changes = std::exchange(writing.changes, {});
        std::optional<Attr> latest;
        std::set<Version> made{writing.began};
        for (const Change &each : changes) {
            if (!each.after) continue;
            made.insert(each.after->version());
            if (!latest || std::pair(latest->ctime, latest->size) <= std::pair(each.after->ctime, each.after->size))
                latest = each.after;
        }
        // NFS-Ganesha does not say how a file was before a write. Then only a file that was filled here is certain.
        bool is_ours = latest && !writing.has_failed && latest->size == node->attr.size;
        for (const Change &each : changes)
            is_ours &= each.after && (each.before ? made.count(*each.before) != 0 : node->is_filled_here);
        if (latest) core_.set_attr(*node, *latest, writing.began_s);
        node->asked_s = now_s();
        if (!latest || writing.has_failed) core_.invalidate(*node);
        if (!is_ours) {
            node->data = nullptr;
            return core_.store.forget(node->handle);
        }
        if (node->data) node->data->become(latest->version());
        if (!node->opens) chunks_.save_and_close_later(node);
    }

    Core &core_;
    NamespaceOps &names_;
    Chunks &chunks_;
};

}  // namespace ctdbpy_cache
