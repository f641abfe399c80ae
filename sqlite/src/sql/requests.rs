//! The requests of `raftify_ffi/_sql/node/pages/native.py`, which documents them. A request is a MessagePack array of
//! its name and its arguments. The first argument is usually the number of an object.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::Ordering;

use super::apply::apply;
use super::call::{Call, Callback, Options, unlimited};
use super::connection::{Connection, Database, Limits};
use super::error::{Error, Reply, Result, Stop, catch};
use super::functions::Definition;
use super::handles::{self, Exclusive, Object, Slot};
use super::msgpack::{Decoder, Encode, Value, encoded, nothing};
use super::pool::Pool;
use super::reader::Reader;
use super::writer::Writer;
use super::{allocator, temporary};
use crate::storage::{self, Mode, Position};

/// Runs a request, and returns its encoded result or failure. It never panics.
pub fn serve(request: &[u8], callback: Callback<'_>) -> std::result::Result<Vec<u8>, Vec<u8>> {
    // A signal handler or a user's function can send a request while another is running on the same thread.
    let reply = catch(|| Ok(unlimited(|| dispatch(Decoder(request), callback))));
    reply.unwrap_or_else(|error| Err(error.into())).map_err(|failure| failure.encode())
}

fn unknown(name: &str) -> Error {
    Error::Internal(format!("this object has no request {name}"))
}

fn path<'a>(request: &mut Decoder<'a>) -> Result<&'a Path> {
    Ok(Path::new(OsStr::from_bytes(request.blob()?)))
}

fn number(value: u64) -> Vec<u8> {
    encoded(|out| out.unsigned(value))
}

fn created(object: impl Into<Object>) -> Vec<u8> {
    number(handles::insert(object.into()))
}

fn mode(mode: Mode) -> Vec<u8> {
    encoded(|out| match mode {
        Mode::Empty => out.text("empty"),
        Mode::Statements => out.text("statements"),
        Mode::Pages => out.text("pages"),
    })
}

fn dispatch(mut request: Decoder<'_>, callback: Callback<'_>) -> Reply {
    request.array()?;
    Ok(match request.text()? {
        "open" => open(&mut request)?,
        "local_reader" => open_local_reader(&mut request)?,
        "file_mode" => mode(storage::file_mode(path(&mut request)?)?),
        "snapshot_mode" => mode(storage::snapshot_mode(request.blob()?)?),
        "snapshot_checksum" => storage::snapshot_checksum(request.blob()?)
            .map_or_else(nothing, |sum| encoded(|out| out.blob(&sum.to_le_bytes()))),
        "export" => created(Exclusive::Export(Some(Box::new(storage::Export::create(path(&mut request)?)?)))),
        "close" => {
            handles::close(request.unsigned()?);
            nothing()
        }
        name => match handles::get(request.unsigned()?)? {
            Object::Database(database) => on_database(&database, name, &mut request)?,
            Object::Exclusive(slot) => on_exclusive(&slot, name, &mut request, callback)?,
        },
    })
}

fn initialize() -> Result<()> {
    storage::initialize();
    allocator::check_allocator()?;
    temporary::install()
}

fn open_local_reader(request: &mut Decoder<'_>) -> Result<Vec<u8>> {
    initialize()?;
    let (path, id) = (path(request)?, (request.unsigned()?, request.unsigned()?));
    let limits = Limits {
        memory_bytes: request.unsigned()?,
        write_bytes: request.unsigned()?,
        value_bytes: request.unsigned()?,
        ..Default::default()
    };
    let reserve_bytes = request.unsigned()?;
    let open = || Ok(Exclusive::Reader(Box::new(Reader::open_local(path, id, limits, reserve_bytes)?)));
    // The node's pool protects the node's memory, so only the limits of one query apply here.
    Slot::connect(&Pool::new(1 << 60), false, open).map(created)
}

fn open(request: &mut Decoder<'_>) -> Result<Vec<u8>> {
    initialize()?;
    let path = path(request)?;
    let limits = Limits {
        write_seconds: request.real()?,
        memory_bytes: request.unsigned()?,
        write_bytes: request.unsigned()?,
        value_bytes: request.unsigned()?,
        fragment_bytes: request.unsigned()? as usize,
        entry_bytes: request.unsigned()? as usize,
    };
    let (max_wal_bytes, reserve_bytes, pool_bytes) = (request.unsigned()?, request.unsigned()?, request.unsigned()?);
    // The writer's overlay and its temporary files each keep this much in memory, and spill the rest.
    let spill_bytes = storage::Options::default().spill_bytes.min((pool_bytes / 32) as usize);
    let options = storage::Options { max_wal_bytes, reserve_bytes, spill_bytes, ..Default::default() };
    let storage = storage::Database::open(path, options)?;
    let backup = storage.backup().map(|path| path.as_os_str().as_bytes().to_vec());
    let number = handles::insert(Object::Database(Database::new(storage, limits, pool_bytes - 2 * spill_bytes as u64)));
    Ok(encoded(|out| out.array(2).unsigned(number).value(backup.as_deref().map_or(Value::Null, Value::Blob))))
}

fn on_database(database: &Database, name: &str, request: &mut Decoder<'_>) -> Result<Vec<u8>> {
    let storage = &database.storage;
    match name {
        "apply" => {
            let is_quick = request.boolean()?;
            let entries =
                (0..request.array()?).map(|_| request.array().and_then(|_| Ok((request.unsigned()?, request.blob()?))));
            return apply(database, &entries.collect::<Result<Vec<_>>>()?, is_quick);
        }
        "status" => {
            let status = storage.status();
            let numbers = [status.applied, status.checksum, status.page_count.into(), status.used_bytes];
            return Ok(encoded(|out| numbers.into_iter().fold(out.array(numbers.len()), Encode::unsigned)));
        }
        "position" => {
            let Position { applied, schema_cookie } = storage.position()?;
            return Ok(encoded(|out| out.array(2).unsigned(applied).unsigned(schema_cookie.into())));
        }
        "is_checkpoint_overdue" => return Ok(encoded(|out| out.boolean(storage.is_checkpoint_overdue()))),
        "is_wal_full" => return Ok(encoded(|out| out.boolean(storage.is_wal_full()))),
        "disk_usage" => {
            let usage = storage.disk_usage();
            return Ok(encoded(|out| {
                out.array(8).unsigned(usage.file_bytes).unsigned(usage.wal_bytes);
                out.unsigned(usage.temporary_bytes);
                for [for_growth, for_freeing] in usage.rooms {
                    out.array(2).unsigned(for_growth).unsigned(for_freeing);
                }
                out.boolean(usage.is_wal_too_large).boolean(usage.is_wal_pinned).boolean(usage.is_waiting)
            }));
        }
        "writer" | "reader" => {
            let open = || match name {
                "writer" => Ok(Exclusive::Writer(Box::new(Writer::open(database.clone())?))),
                _ => Ok(Exclusive::Reader(Box::new(Reader::open(database.clone())?))),
            };
            return Slot::connect(&database.pool, name == "writer", open).map(created);
        }
        "pool_usage" => {
            let (used, waiting) = database.pool.usage();
            return Ok(encoded(|out| out.array(2).unsigned(used).unsigned(waiting as u64)));
        }
        "restore" => return Ok(created(Exclusive::Restore(Some((Box::new(storage.restore()?), database.clone()))))),
        "snapshot" => {
            let snapshot = storage.snapshot()?;
            let (applied, pages) = (snapshot.applied(), snapshot.page_count().into());
            let number = handles::insert(Exclusive::Snapshot(Box::new(snapshot)).into());
            return Ok(encoded(|out| out.array(3).unsigned(number).unsigned(applied).unsigned(pages)));
        }
        "check" => storage.check()?,
        "wait_if_full" => storage.wait_if_full(request.boolean()?),
        "require_room_to_restore" => storage.require_room_to_restore(request.blob()?)?,
        "reached" => storage.reached(request.unsigned()?)?,
        "adopt" => storage.adopt(request.unsigned()?).map(|()| database.schema_changed())?,
        "empty_wal" => {
            storage.empty_wal(request.boolean()?, &mut || database.waits_for_readers.store(true, Ordering::Relaxed))?
        }
        "has_waited_for_readers" => {
            return Ok(encoded(|out| out.boolean(database.waits_for_readers.swap(false, Ordering::Relaxed))));
        }
        _ => return Err(unknown(name)),
    }
    Ok(nothing())
}

fn on_exclusive(slot: &Slot, name: &str, request: &mut Decoder<'_>, callback: Callback<'_>) -> Reply {
    if name == "interrupt" {
        slot.interrupted.fetch_max(request.unsigned()?, Ordering::Relaxed);
        return Ok(nothing());
    }
    if let Some(account) = &slot.account {
        if name != "delivered" {
            return on_call(slot, name, request, callback);
        }
        account.delivered(request.unsigned()?);
        return Ok(nothing());
    }
    match (&mut *slot.lock()?, name) {
        (Exclusive::Snapshot(snapshot), "read") => {
            let pages = snapshot.read(request.unsigned()? as usize)?;
            return Ok(encoded(|out| out.blob(&pages)));
        }
        (Exclusive::Snapshot(snapshot), "page_hashes") => {
            let mut next = || request.unsigned().map(|number| u32::try_from(number).unwrap_or(u32::MAX));
            let hashes: Vec<u8> =
                snapshot.page_hashes(next()?, next()?)?.into_iter().flat_map(u64::to_le_bytes).collect();
            return Ok(encoded(|out| out.blob(&hashes)));
        }
        (Exclusive::Restore(Some((restore, _))), "write") => restore.write(request.blob()?)?,
        (Exclusive::Export(Some(export)), "write") => export.write(request.blob()?)?,
        (Exclusive::Restore(restore), "finish") => {
            let (restore, database) = restore.take().ok_or(Error::Closed)?;
            restore.finish()?;
            database.schema_changed();
        }
        (Exclusive::Export(export), "finish") => export.take().ok_or(Error::Closed)?.finish()?,
        _ => return Err(unknown(name).into()),
    }
    Ok(nothing())
}

fn on_call(slot: &Slot, name: &str, request: &mut Decoder<'_>, callback: Callback<'_>) -> Reply {
    let options = Options {
        number: request.unsigned()?,
        seconds: request.optional(Decoder::real)?,
        is_quick: request.boolean()?,
        is_pooled: request.boolean()?,
    };
    slot.call(options, callback, |object, call| match object {
        Exclusive::Writer(writer) => on_writer(writer, call, name, request),
        Exclusive::Reader(reader) => Ok(on_reader(reader, call, name, request)?),
        _ if name == "in_transaction" => Ok(encoded(|out| out.boolean(false))),
        _ => Err(Error::Stopped(Stop::Pool).into()),
    })
}

/// Closes the cursor before a request that does other work on its connection.
fn close_abandoned_cursor(connection: &mut Connection, request: &str) {
    connection.cursor.take_if(|_| !matches!(request, "fetch" | "in_transaction"));
}

fn on_writer(writer: &mut Writer, call: &Call<'_>, name: &str, request: &mut Decoder<'_>) -> Reply {
    close_abandoned_cursor(writer.as_mut(), name);
    match name {
        "write" => {
            return writer.write(call, request.blob()?, request.boolean()?, request.optional(Decoder::unsigned)?);
        }
        "begin" => return writer.begin(call, request.boolean()?, request.integer()?, request.integer()?),
        "run" => {
            let (command, max_size) = (request.blob()?, request.optional(Decoder::unsigned)?);
            return writer.run(call, command, max_size, request.optional(Decoder::unsigned)?);
        }
        "fetch" => return writer.fetch(call, request.unsigned()?),
        "reserve" => return writer.reserve(call, request.unsigned()?),
        "commit" => return writer.commit(call, request.blob()?),
        _ => call.lift_limits(),
    }
    match name {
        "counters" => return Ok(writer.counters()),
        "next_entry" => return Ok(writer.next_entry()?),
        "rollback" => writer.roll_back(),
        "limit_disk" => writer.disk_limit = (request.unsigned()?, request.boolean()?, request.unsigned()?),
        "start_round" => writer.start_round(),
        "discard" => writer.discard(),
        _ => return Ok(on_connection(writer.as_mut(), name, request)?),
    }
    Ok(nothing())
}

fn on_reader(reader: &mut Reader, call: &Call<'_>, name: &str, request: &mut Decoder<'_>) -> Result<Vec<u8>> {
    close_abandoned_cursor(reader.as_mut(), name);
    match name {
        "query" => {
            let (read_index, batch_bytes) =
                (request.optional(Decoder::unsigned)?, request.optional(Decoder::unsigned)?);
            let answer = reader.query(call, request.text()?, *request, read_index, batch_bytes)?;
            return Ok(reader.as_mut().batch(&answer));
        }
        "query_local" => {
            let barrier = Position { applied: request.unsigned()?, schema_cookie: request.unsigned()? as u32 };
            let batch_bytes = request.unsigned()?;
            let answer = reader.query_local(call, barrier, request.text()?, *request, batch_bytes)?;
            return Ok(reader.as_mut().batch(&answer));
        }
        "fetch" => {
            let answer = reader.fetch(call, request.optional(Decoder::unsigned)?, request.unsigned()?)?;
            return Ok(reader.as_mut().batch(&answer));
        }
        "tables_read" => return reader.tables_read(call, request.text()?),
        "begin" => return reader.begin(call).map(number),
        _ => call.lift_limits(),
    }
    match name {
        "rollback" => reader.roll_back().map(|()| nothing()),
        _ => on_connection(reader.as_mut(), name, request),
    }
}

fn on_connection(connection: &mut Connection, name: &str, request: &mut Decoder<'_>) -> Result<Vec<u8>> {
    match name {
        "in_transaction" => Ok(encoded(|out| out.boolean(connection.db.in_transaction()))),
        "load_extension" => connection.load_extension(request.blob()?).map(|()| nothing()),
        "define" => {
            let definition = Definition {
                kind: request.text()?,
                name: request.text()?,
                arguments: request.integer()?,
                is_deterministic: request.boolean()?,
                number: request.optional(Decoder::unsigned)?,
            };
            connection.define(&definition).map(|()| nothing())
        }
        _ => Err(unknown(name)),
    }
}
