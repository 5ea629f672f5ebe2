// SPDX-License-Identifier: GPL-3.0-or-later
// Fetches file content to the local disk: in chunks of one version, and ahead of the programs that read them.
#pragma once

#include "core.hpp"

namespace ctdbpy_cache {

class Chunks {
  public:
    explicit Chunks(Core &core) : core_(core) {}

    static bool has(const DataFile &data, size_t first, size_t last) {
        for (size_t i = first; i <= last; i++)
            if (data.states[i] != DataFile::PRESENT) return false;
        return true;
    }

    // Whether some of these chunks are not on the disk yet.
    static bool lacks(const DataFile &data, size_t first, size_t last) {
        for (size_t i = first; i <= last; i++)
            if (data.states[i] == DataFile::ABSENT || data.states[i] == DataFile::FETCHING) return true;
        return false;
    }

    // Has all these chunks read and checked. Returns EAGAIN if the file has another version by now, and ENOSPC if the
    // cache may not grow. Called with the lock held.
    int fetch_range(std::unique_lock<std::mutex> &lock, const NodePtr &node, const DataPtr &data, const User &who,
                    size_t first, size_t last) {
        bool is_stream = last > first + 1 || node->window > 4;
        for (size_t i = first; i <= last && i < data->states.size(); i++)
            if (i > first && data->states[i] == DataFile::ABSENT) fetch_later(node, data, who, i, true);
        for (size_t i = first; i <= last;) {
            if (i >= data->states.size() || node->data != data) return EAGAIN;
            switch (data->states[i]) {
                case DataFile::PRESENT: i++; break;
                case DataFile::FETCHING:
                    if (core_.wait(lock)) return EINTR;
                    break;
                default: {
                    bool is_there = data->states[i] == DataFile::UNCHECKED;
                    data->states[i] = DataFile::FETCHING;
                    lock.unlock();
                    int error = is_there && check(data, i) ? 0 : fetch(node, data, who, i, is_stream);
                    lock.lock();
                    if (error) return error;
                }
            }
        }
        return node->data == data ? 0 : EAGAIN;
    }

    // The same for a file that no program needs to have open. Called without the lock.
    int fetch_part(const NodePtr &node, const User &who, uint64_t offset, uint64_t count) {
        std::unique_lock lock(core_.mutex);
        if (node->is_busy() || offset >= node->attr.size) return 0;
        DataPtr data = core_.data_of(*node);
        if (!data) return ENOSPC;
        size_t first = offset / DataFile::CHUNK,
               last = (std::min(offset + count, node->attr.size) - 1) / DataFile::CHUNK;
        node->openers++;
        int error = lacks(*data, first, last) ? fetch_range(lock, node, data, who, first, last) : 0;
        node->openers--;
        lock.unlock();
        save_and_close(node);
        return error;
    }

    // Reads ahead of a program that reads in sequence. Called with the lock held.
    void plan_ahead(const NodePtr &node, const DataPtr &data, const User &who, uint64_t offset, uint64_t end) {
        // The kernel's requests may arrive out of order.
        bool is_in_order =
            offset <= node->next_read + DataFile::CHUNK && offset + 2 * DataFile::CHUNK >= node->next_read;
        node->window = is_in_order ? std::min<uint64_t>(std::max<uint64_t>(2 * node->window, 4), WINDOW_MAX) : 0;
        node->next_read = end;
        if (node->is_busy() || core_.source->is_cut()) return;
        size_t next = (end + DataFile::CHUNK - 1) / DataFile::CHUNK;
        for (size_t i = next; i < std::min<size_t>(next + node->window, data->states.size()); i++)
            if (data->states[i] == DataFile::ABSENT) fetch_later(node, data, who, i, false);
    }

    // Fetches the small files around this one, if another one of the directory was read a moment ago. A program may
    // read them in any order. Called with the lock held.
    void fetch_siblings(Node &node, const User &who) {
        NodePtr parent = node.parent.lock();
        if (!parent || !parent->directory) return;
        double now = now_s();
        bool is_one_of_many = now - parent->file_opened_s < 2 && parent->next_read != node.place;
        parent->file_opened_s = now;
        parent->next_read = node.place;
        if (!is_one_of_many || core_.source->is_cut() || core_.readers.waiting() > WAITING_MAX) return;
        auto take = [&](const Entry &entry) {
            const NodePtr &sibling = entry.node;
            if (!sibling || sibling->draft || !sibling->attr.is_file() || sibling->attr.size > DataFile::CHUNK) return;
            if (sibling->ahead_s + core_.settings.max_age_s > now || sibling->is_busy() || sibling->opens) return;
            sibling->ahead_s = now;
            core_.readers.add([this, sibling, who] { fetch_part(sibling, who, 0, DataFile::CHUNK); });
        };
        std::map<uint64_t, Entry> &entries = parent->directory->entries;
        auto middle = entries.lower_bound(node.place);
        size_t count = 0;
        for (auto at = middle; at != entries.end() && count < SIBLINGS; ++at, count++) take(at->second);
        for (auto at = middle; at != entries.begin() && count < 2 * SIBLINGS; count++) take((--at)->second);
    }

    // Takes the content of a version from a local file, as far as there is room.
    void copy_in(const Handle &handle, const Version &version, const Descriptor &file) {
        DataPtr data = core_.store.open(handle, version);
        if (!data) return;
        std::string bytes;
        for (size_t i = 0; i < data->sums.size(); i++) {
            if (file.read(i * DataFile::CHUNK, data->length(i), bytes)) break;
            if (!core_.store.reserve_space(data->id, bytes.size()) || !keep(*data, i, bytes)) break;
            data->sums[i] = checksum(bytes);
        }
        core_.store.save(data->id, version, data->sums);
    }

    void save_and_close_later(const NodePtr &node) {
        core_.maintenance.add([this, node] { save_and_close(node); });
    }

    // Computes missing checksums, notes in the database what is here, and closes the file if no program uses it.
    void save_and_close(const NodePtr &node) {
        std::unique_lock lock(core_.mutex);
        DataPtr data = node->data;
        if (!data || node->writers || node->is_busy()) return;
        if (!data->is_saved) {
            data->is_saved = true;
            Version version = data->version;
            std::vector<uint32_t> sums = data->sums;
            std::vector<uint8_t> states = data->states;
            lock.unlock();
            std::string bytes;
            for (size_t i = 0; i < sums.size(); i++) {
                bool is_here = states[i] == DataFile::PRESENT || states[i] == DataFile::UNCHECKED;
                if (!is_here)
                    sums[i] = 0;
                else if (!sums[i])
                    sums[i] = data->read(i, version.size, bytes) ? checksum(bytes) : 0;
            }
            lock.lock();
            if (!data->is_saved || data->version != version) return save_and_close_later(node);  // changed meanwhile
            core_.store.save(data->id, version, sums);
        }
        node->close_data();
    }

  private:
    static constexpr size_t WINDOW_MAX = 64, SIBLINGS = 16, WAITING_MAX = 2000;

    void fetch_later(const NodePtr &node, const DataPtr &data, const User &who, size_t chunk, bool is_urgent) {
        data->states[chunk] = DataFile::FETCHING;
        auto task = [this, node, data, who, chunk] {
            fetch(node, data, who, chunk, true);
            std::lock_guard lock(core_.mutex);
            if (!node->opens && !node->openers) save_and_close_later(node);
        };
        core_.readers.add(task, is_urgent);
    }

    // Compares a chunk on the disk with its checksum, and marks it PRESENT if they match.
    bool check(const DataPtr &data, size_t chunk) {
        std::string bytes;
        uint32_t sum;
        Version version;
        {
            std::lock_guard lock(core_.mutex);
            if (chunk >= data->states.size()) return false;
            sum = data->sums[chunk];
            version = data->version;
            bytes.resize(data->length(chunk));
        }
        ssize_t count = pread(data->fd, bytes.data(), bytes.size(), off_t(chunk * DataFile::CHUNK));
        if (count != ssize_t(bytes.size()) || checksum(bytes) != sum) return false;
        finish_chunk(data, version, chunk, DataFile::PRESENT, sum);
        return true;
    }

    // `version`: the one that the chunk belongs to.
    void finish_chunk(const DataPtr &data, const Version &version, size_t chunk, DataFile::State state, uint32_t sum) {
        std::lock_guard lock(core_.mutex);
        if (chunk < data->states.size()) {
            if (data->version != version) state = DataFile::ABSENT;
            if (data->sums[chunk] != sum) data->is_saved = false;
            data->states[chunk] = state;
            data->sums[chunk] = sum;
        }
        core_.changed.notify_all();
    }

    // Reads a chunk from the server. `is_stream`: others are read at the same time, so it needs only one connection.
    int fetch(const NodePtr &node, const DataPtr &data, const User &who, size_t chunk, bool is_stream) {
        std::unique_lock lock(core_.mutex);
        Version version = data->version;
        size_t length = chunk < data->states.size() && node->data == data ? data->length(chunk) : 0;
        double asked_s = node->fetched_s = now_s();
        lock.unlock();
        std::string bytes;
        int error = !length ? EAGAIN : core_.store.reserve_space(data->id, length) ? 0 : ENOSPC;
        if (!error) {
            Attr attr;
            error = core_.source->read(who, node->handle, chunk * DataFile::CHUNK, length, !is_stream, bytes, attr);
            core_.counters.fetched_bytes += bytes.size();
            if (!error && (attr.version() != version || bytes.size() != length)) error = EAGAIN;
            if (!error && !keep(*data, chunk, bytes)) error = ENOSPC;
            if (error) core_.store.release_space(data->id, length);
            lock.lock();
            node->fetched_s = now_s();
            core_.count(*node, &Traffic::fetched, bytes.size());
            if (error == EAGAIN && attr.type) core_.note(*node, attr, asked_s);
            if (error == ESTALE) core_.invalidate_name(*node);
            lock.unlock();
        }
        finish_chunk(data, version, chunk, error ? DataFile::ABSENT : DataFile::PRESENT, error ? 0 : checksum(bytes));
        return error;
    }

    static bool keep(const DataFile &data, size_t chunk, std::string_view bytes) {
        return pwrite(data.fd, bytes.data(), bytes.size(), off_t(chunk * DataFile::CHUNK)) == ssize_t(bytes.size());
    }

    Core &core_;
};

}  // namespace ctdbpy_cache
