// SPDX-License-Identifier: GPL-3.0-or-later
// An SQLite database and its statements. Its owner lets one thread at a time use it.
#pragma once

#include <sqlite3.h>

#include <cstdint>
#include <string>
#include <unordered_map>

namespace ctdbpy_cache {

class Database {
  public:
    sqlite3 *connection = nullptr;

    ~Database() { close(); }

    bool open(const std::string &path, const char *setup) {
        close();
        return sqlite3_open(path.c_str(), &connection) == SQLITE_OK && run(setup);
    }

    bool run(const char *sql) { return sqlite3_exec(connection, sql, nullptr, nullptr, nullptr) == SQLITE_OK; }
    std::string reason() const { return sqlite3_errmsg(connection); }

    void close() {
        for (auto &[sql, statement] : statements_) sqlite3_finalize(statement);
        statements_.clear();
        sqlite3_close_v2(connection);
        connection = nullptr;
    }

  private:
    friend class Query;
    std::unordered_map<std::string, sqlite3_stmt *> statements_;
};

// A statement that is kept for its next use. It takes its parameters in their order.
class Query {
  public:
    Query(Database &database, const char *sql) {
        sqlite3_stmt *&kept = database.statements_[sql];
        if (!kept) sqlite3_prepare_v2(database.connection, sql, -1, &kept, nullptr);
        statement_ = kept;
    }
    ~Query() {
        if (!statement_) return;
        sqlite3_reset(statement_);
        sqlite3_clear_bindings(statement_);
    }
    Query(const Query &) = delete;
    Query &bind(uint64_t value) {
        if (statement_) sqlite3_bind_int64(statement_, ++bound_, int64_t(value));
        return *this;
    }
    Query &bind(std::string_view value) {
        if (statement_) sqlite3_bind_blob(statement_, ++bound_, value.data(), int(value.size()), SQLITE_TRANSIENT);
        return *this;
    }
    bool next() { return statement_ && (status_ = sqlite3_step(statement_)) == SQLITE_ROW; }
    bool is_ok() const { return status_ == SQLITE_ROW || status_ == SQLITE_DONE; }
    int64_t integer(int column) { return sqlite3_column_int64(statement_, column); }
    std::string blob(int column) {
        auto at = static_cast<const char *>(sqlite3_column_blob(statement_, column));
        return at ? std::string(at, size_t(sqlite3_column_bytes(statement_, column))) : std::string();
    }

  private:
    sqlite3_stmt *statement_;
    int bound_ = 0, status_ = SQLITE_ERROR;
};

}  // namespace ctdbpy_cache
