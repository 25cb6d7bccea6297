"""Feast's `OnlineStore` interface, implemented with Stoa."""

import asyncio
import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

from feast import Entity, FeatureService, FeatureView, RepoConfig, utils
from feast.infra.online_stores.online_store import OnlineStore
from feast.infra.supported_async_methods import SupportedAsyncMethods
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.repo_config import FeastConfigBaseModel
from pydantic import Field

import stoa
from stoa._consequences import Kind

from . import _catalog
from ._columns import Column, key_columns, key_lists
from ._read import Joined, Part, Read, Row
from ._response import Response
from ._write import BATCH_ROWS, Event, Rows, Writer

# Callers can request any combination of features, so the cache of joined views needs a limit.
_JOINS_MAX = 1024


class StoaOnlineStoreConfig(FeastConfigBaseModel):  # type: ignore[misc]
    """The arguments of `stoa.connect`, and the timeout of `View.get`; `certs` may be relative to the repository."""

    type: Literal["stoa", "feast_stoa.StoaOnlineStore"] = "stoa"
    seeds: str | list[str] | None = None
    certs: str | None = None
    principal: str | None = None
    zone: str | None = None
    api_key: str | None = Field(default=None, repr=False)
    timeout: float = Field(default=5.0, gt=0, le=60)
    enforce_ttl: bool = True
    """Whether rows expire by the `ttl` of their feature view, from the next `feast apply` on."""
    on_bad: Literal["abort", "skip"] = "abort"
    """Whether a write fails for a row or value that Stoa cannot store, or leaves it out."""
    accept: list[Kind] = Field(default_factory=list)
    """The kinds of consequences that `feast apply` may have, such as `delete-rows` for a removed feature view."""


class StoaOnlineStore(OnlineStore):  # type: ignore[misc]
    """Stores each feature view in a feature group and serves each request with one multi-get."""

    def __init__(self) -> None:
        self._connected: stoa.Client | None = None
        self._groups: dict[str, stoa.Group] = {}
        self._joins: dict[object, Joined] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), ()

    @property
    def async_supported(self) -> SupportedAsyncMethods:
        return SupportedAsyncMethods(read=True, write=True)

    def update(
        self,
        config: RepoConfig,
        tables_to_delete: Sequence[FeatureView],
        tables_to_keep: Sequence[FeatureView],
        entities_to_delete: Sequence[Entity],
        entities_to_keep: Sequence[Entity],
        partial: bool,
    ) -> None:
        for table in tables_to_keep:
            if getattr(getattr(table, "online_config", None), "write_mode", None) == "append":
                raise stoa.InvalidInput(
                    f'feature view {table.name} has write_mode="append", but Stoa keeps only the latest row for each '
                    "key; remove its online_config, or set online=False"
                )
        _catalog.update(self._client(config), config, tables_to_delete, tables_to_keep)
        self._clear_cache()

    def teardown(self, config: RepoConfig, tables: Sequence[FeatureView], entities: Sequence[Entity]) -> None:
        _catalog.teardown(self._client(config), config)
        self._clear_cache()

    def online_write_batch(
        self, config: RepoConfig, table: FeatureView, data: list[Event], progress: Callable[[int], Any] | None
    ) -> None:
        # Feast lists the join keys among the values of an on-demand view.
        keys = {field.name for field in table.entity_columns} - {field.name for field in table.features}
        with Writer(table.name, config.online_store.on_bad) as writer:
            for names, alike in itertools.groupby(data, lambda event: event[1].keys()):
                features = [name for name in names if name not in keys]
                while events := list(itertools.islice(alike, BATCH_ROWS)):
                    self._write(config, table, features, writer, functools.partial(Rows.of_events, events, features))
                    if progress:
                        progress(len(events))

    async def online_write_batch_async(
        self, config: RepoConfig, table: FeatureView, data: list[Event], progress: Callable[[int], Any] | None
    ) -> None:
        await asyncio.to_thread(self.online_write_batch, config, table, data, progress)

    def online_delete(self, config: RepoConfig, table: FeatureView, entity_keys: list[EntityKey]) -> None:
        """Deletes these entities' values with event times up to now. Not part of the Feast API."""
        if entity_keys:
            group = _catalog.open_group(self._client(config), config, table)
            group.delete(dict(zip(group.keys, key_lists(group, key_columns(entity_keys)), strict=True)))

    def online_read(
        self,
        config: RepoConfig,
        table: FeatureView,
        entity_keys: list[EntityKey],
        requested_features: list[str] | None = None,
    ) -> list[Row]:
        if not entity_keys:
            return []
        part = _part(table, entity_keys, requested_features)
        read, answer = self._retry_if_outdated(self._get, config, [part])
        return read.rows(answer)

    async def online_read_async(
        self,
        config: RepoConfig,
        table: FeatureView,
        entity_keys: list[EntityKey],
        requested_features: list[str] | None = None,
    ) -> list[Row]:
        if not entity_keys:
            return []
        part = _part(table, entity_keys, requested_features)
        read, answer = await self._get_async(config, [part])
        return read.rows(answer)

    def get_online_features(self, config: RepoConfig, features: Any, *args: Any, **kwargs: Any) -> Any:
        return Response(super().get_online_features(config, _not_precomputed(features), *args, **kwargs))

    async def get_online_features_async(self, config: RepoConfig, features: Any, *args: Any, **kwargs: Any) -> Any:
        return Response(await super().get_online_features_async(config, _not_precomputed(features), *args, **kwargs))

    def write_precomputed_vector(self, *args: Any, **kwargs: Any) -> None:
        """Stores nothing. A copy would outlive deletes and the TTL, and a request is one multi-get without it."""

    async def close(self) -> None:
        client, self._connected = self._connected, None
        self._clear_cache()
        if client:
            client.close()

    def _is_versioned_read_supported(self) -> bool:
        return True

    def _read_features_per_fv(self, config: RepoConfig, refs: Any, keys: Any, join_keys: Any, *response: Any) -> None:
        if parts := _parts(refs, keys, join_keys):
            _respond(parts, *self._retry_if_outdated(self._get, config, parts), *response)

    async def _read_features_per_fv_async(
        self, config: RepoConfig, refs: Any, keys: Any, join_keys: Any, *response: Any
    ) -> None:
        if parts := _parts(refs, keys, join_keys):
            _respond(parts, *await self._get_async(config, parts), *response)

    def _get(self, config: RepoConfig, parts: list[Part]) -> tuple[Read, stoa.Answer]:
        kind = _kind(config, parts)
        if not (joined := self._joins.get(kind)):
            if len(self._joins) >= _JOINS_MAX:
                self._joins.clear()
            joined = self._joins[kind] = Joined([self._columns(config, part.table, part.features) for part in parts])
        read = Read(joined, parts, enforce_ttl=config.online_store.enforce_ttl)
        return read, joined.view.get(read.keys, timeout=config.online_store.timeout)

    async def _get_async(self, config: RepoConfig, parts: list[Part]) -> tuple[Read, stoa.Answer]:
        if joined := self._joins.get(_kind(config, parts)):
            with self._clearing_cache_if_outdated():
                read = Read(joined, parts, enforce_ttl=config.online_store.enforce_ttl)
                return read, await joined.view.get_async(read.keys, timeout=config.online_store.timeout)
        # Fetching definitions would block the event loop.
        return await asyncio.to_thread(self._retry_if_outdated, self._get, config, parts)

    def _write(
        self,
        config: RepoConfig,
        table: FeatureView,
        features: list[str],
        writer: Writer,
        rows: Callable[[list[Column]], Rows],
    ) -> None:
        def write() -> None:
            group, columns = self._columns(config, table, features)
            writer.write(group, columns, rows(columns))

        self._retry_if_outdated(write)

    def _columns(self, config: RepoConfig, table: FeatureView, features: list[str]) -> tuple[stoa.Group, list[Column]]:
        name, fields = _catalog.group_name(config, table), {field.name: field for field in table.features}
        try:
            if not ((group := self._groups.get(name)) and group._open().is_current()):
                group = self._groups[name] = _catalog.open_group(self._client(config), config, table)
        except stoa.NotFound as error:
            raise stoa.NotFound(f"{error}; run `feast apply` to create it") from None
        if unknown := [feature for feature in features if feature not in fields]:
            raise stoa.InvalidInput(f"the feature view {table.name} has no feature {unknown[0]}")
        columns = [Column.of(fields[feature], group.features, group.keys) for feature in features]
        for feature, column in zip(features, columns, strict=True):
            if column.name not in group.features:
                raise stoa.NotFound(
                    f"{name} has no {feature} of type {column.kind}; `feast apply` adds it if Feast created the group"
                )
        return group, columns

    def _retry_if_outdated[Result](self, call: Callable[..., Result], *arguments: Any) -> Result:
        with self._clearing_cache_if_outdated():
            return call(*arguments)
        return call(*arguments)

    @contextmanager
    def _clearing_cache_if_outdated(self) -> Iterator[None]:
        """Clears the cache and suppresses the error if `feast apply` in another process may have changed a group."""
        try:
            yield
        except (stoa.NotFound, KeyError, stoa.Unavailable) as error:
            # In a project with access rules, nodes report a dropped feature group as one that has not reached them yet.
            if isinstance(error, stoa.Unavailable) and error.code != "SchemaNotReady":
                raise
            self._clear_cache()
        except stoa.InvalidInput as error:
            if error.code != "WrongCluster":
                raise
            self._clear_cache()

    def _clear_cache(self) -> None:
        self._groups.clear()
        self._joins.clear()

    def _client(self, config: RepoConfig) -> stoa.Client:
        if self._connected is None:
            own = config.online_store
            certs = own.certs and Path(config.repo_path or ".") / Path(own.certs).expanduser()
            self._connected = stoa.connect(
                own.seeds, certs=certs, principal=own.principal, zone=own.zone, api_key=own.api_key
            )
        return self._connected


class _NotPrecomputed(FeatureService):  # type: ignore[misc]
    """A precomputed service that Feast reads like any other. It equals the original, or Feast would warn."""

    def __init__(self, service: FeatureService) -> None:
        self.__dict__.update(vars(service), precompute_online=False, _original=service)

    def __eq__(self, other: object) -> bool:
        return bool(self._original == other)

    __hash__ = FeatureService.__hash__


def _not_precomputed(features: Any) -> Any:
    return _NotPrecomputed(features) if getattr(features, "precompute_online", False) else features


def _kind(config: RepoConfig, parts: list[Part]) -> object:
    return tuple(
        (
            _catalog.group_name(config, table),
            *features,
            *((field.name, field.dtype.to_value_type(), field.vector_length) for field in table.features),
        )
        for table, features, _ in parts
    )


def _part(table: FeatureView, keys: list[EntityKey], features: list[str] | None) -> Part:
    return Part(table, features or [field.name for field in table.features], key_columns(keys))


def _parts(refs: Any, keys: Any, join_keys: Any) -> list[Part]:
    return [
        Part(table, names, utils._get_table_entity_values(table, join_keys, keys)) for table, names in refs if names
    ]


def _respond(parts: list[Part], read: Read, answer: stoa.Answer, response: Any, full: bool, versions: bool) -> None:
    for position, (table, features, _) in enumerate(parts):
        # Without rows, Feast adds the names and metadata, and empty vectors that are replaced here.
        utils._populate_response_from_feature_data(features, [], [], response, full, table, 0, versions)
        del response.results[-len(features) :]
        read.append(answer, position, response)
