// SPDX-License-Identifier: GPL-3.0-or-later
// A thread pool for tasks that wait for the server. Threads start on demand.
#pragma once

#include <condition_variable>
#include <deque>
#include <functional>
#include <mutex>
#include <thread>
#include <vector>

namespace ctdbpy_cache {

class ThreadPool {
  public:
    explicit ThreadPool(size_t threads) : limit_(threads) {}
    ~ThreadPool() { stop(); }

    void add(std::function<void()> task, bool is_urgent = false) {
        std::lock_guard lock(mutex_);
        if (is_stopping_) return;
        if (is_urgent)
            tasks_.push_front(std::move(task));
        else
            tasks_.push_back(std::move(task));
        if (idle_ < tasks_.size() && threads_.size() < limit_) threads_.emplace_back([this] { work(); });
        more_.notify_one();
    }

    size_t waiting() {
        std::lock_guard lock(mutex_);
        return tasks_.size();
    }

    void stop() {
        {
            std::lock_guard lock(mutex_);
            is_stopping_ = true;
            tasks_.clear();
            more_.notify_all();
        }
        for (std::thread &thread : threads_) thread.join();
        threads_.clear();
    }

  private:
    void work() {
        std::unique_lock lock(mutex_);
        while (!is_stopping_) {
            if (tasks_.empty()) {
                idle_++;
                more_.wait(lock);
                idle_--;
                continue;
            }
            auto task = std::move(tasks_.front());
            tasks_.pop_front();
            lock.unlock();
            task();
            task = nullptr;
            lock.lock();
        }
    }

    const size_t limit_;
    std::mutex mutex_;
    std::condition_variable more_;
    std::deque<std::function<void()>> tasks_;
    std::vector<std::thread> threads_;
    size_t idle_ = 0;
    bool is_stopping_ = false;
};

}  // namespace ctdbpy_cache
