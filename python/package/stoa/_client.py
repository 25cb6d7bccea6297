"""A client of one cluster."""

import json
import os
import warnings
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from operator import methodcaller
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Self

from . import _catalog, _erasure, _native, _program
from ._buffer import close_buffers
from ._catalog import Definitions
from ._consequences import Accept, kinds_of
from ._dev_directory import DEV_DIRECTORY, dev_cluster_settings, wait_for_dev_cluster
from ._group import Group
from ._imports import importing
from ._link import Link
from ._log import Log
from ._progress import Progress
from ._reports import Applied, Consequence, ErasureStatus, KeptDrop, Plan, Receipt
from ._rollback import Time, to_option
from ._settings import Settings
from ._view import View
from .definitions import FeatureGroup, FeatureView
from .errors import InvalidInput

if TYPE_CHECKING:
    from .offline._training.named import SavedTrainingSet
    from .offline._training.training_set import TrainingSet


def connect(
    seeds: str | Sequence[str] | None = None,
    *,
    certs: str | os.PathLike[str] | None = None,
    principal: str | None = None,
    zone: str | None = None,
    project: str | None = None,
    api_key: str | None = None,
    token: str | None = None,
) -> "Client":
    """Connects to a cluster through any of `seeds` (HOST:PORT).

    `certs` is the directory with ca.pem, client-PRINCIPAL.pem and client-PRINCIPAL.key. Reads prefer replicas in
    `zone`. With `api_key` or `token`, the client has only that credential's permissions, and ca.pem is enough if the
    cluster allows it. Omitted arguments default to STOA_SEEDS, STOA_CERTS and so on, then to the `stoa dev` cluster in
    the current directory.
    """
    certs, seeds = certs or os.getenv("STOA_CERTS"), seeds or os.getenv("STOA_SEEDS")
    if not (certs or seeds):
        wait_for_dev_cluster(Path(DEV_DIRECTORY))
    defaults = (None if certs else dev_cluster_settings(Path(DEV_DIRECTORY))) or Settings([], "certs")
    seeds = seeds or defaults.seeds
    if not seeds:
        raise InvalidInput("no cluster specified: pass seeds, set STOA_SEEDS, or start one with stoa.local()")
    if api_key is None and token is None:
        api_key, token = os.getenv("STOA_API_KEY"), os.getenv("STOA_TOKEN")
    if api_key is not None and token is not None:
        raise InvalidInput("both api_key and token are set; use only one")
    settings = Settings(
        seeds=[seed.strip() for seed in (seeds.split(",") if isinstance(seeds, str) else seeds)],
        certs=str(Path(certs or defaults.certs).expanduser().absolute()),
        principal=principal or os.getenv("STOA_PRINCIPAL") or defaults.principal,
        zone=zone or os.getenv("STOA_ZONE") or defaults.zone,
        project=project or os.getenv("STOA_PROJECT") or defaults.project,
        api_key=api_key,
        token=token,
    )
    return Client(settings)


class Client:
    """A client from `stoa.connect` or `stoa.local`. Thread-safe; reconnects after a fork or unpickling."""

    def __init__(self, settings: Settings) -> None:
        self._link = Link(settings)
        if warning := self._link.connection().zone_warning():
            warnings.warn(warning, stacklevel=3)

    @property
    def seeds(self) -> list[str]:
        """The addresses used for the initial connection."""
        return list(self._link.settings.seeds)

    @property
    def certs(self) -> str:
        """The certificate directory."""
        return self._link.settings.certs

    def view(self, name: str | FeatureView) -> View:
        """Opens a feature view, such as `shop/rank@1`. This contacts the cluster, so reuse the result."""
        name = name if isinstance(name, str) else name.full_name
        view = View(self._link, name, methodcaller("view", name))
        self._link.warn_deprecated(view._open().deprecation())
        return view

    def group(self, name: str | FeatureGroup) -> Group:
        """Opens a feature group, such as `shop/products@1`."""
        name = name if isinstance(name, str) else name.full_name
        group = Group(self._link, name, partial(_open_group, name))
        self._link.warn_deprecated(group._open().deprecation())
        return group

    def log(self, view: str | FeatureView) -> Log:
        """The logged requests of a view, like `View.log`. The view may have been dropped."""
        return Log(self._link, view if isinstance(view, str) else view.full_name)

    def apply(
        self, *definitions: Definitions | Iterable[Definitions], delete: bool = False, accept: Accept = ()
    ) -> Applied:
        """Applies definitions atomically. Accepts objects, YAML strings, .yaml and .py files, and directories.

        In the projects that `definitions` define, `delete` removes the feature groups, grants, views and sources
        that they omit. Raises `Unaccepted` if that or any other change has a consequence whose kind is not in
        `accept`, such as "delete-rows". With "rebuild", changed aggregates are first computed again.
        """
        return _catalog.apply(self._link, self.group, definitions, delete=delete, accept=accept)

    def plan(self, *definitions: Definitions | Iterable[Definitions], delete: bool = False) -> Plan:
        """Returns the changes that `apply` would make, with their consequences."""
        return _catalog.plan(self._link, definitions, delete=delete)

    def names(self, kind: Literal["project", "entity", "group", "view", "source"]) -> list[str]:
        """Lists the catalog objects of one kind that this client is allowed to see."""
        return [item["name"] for item in json.loads(self._run(["list", "--json", f"--kind={kind}"], {}))]

    def drop(
        self,
        kind: Literal["group", "view", "source", "grant"],
        name: str,
        *,
        to: str | None = None,
        if_unused: bool = False,
        accept: Accept = (),
        dry_run: bool = False,
    ) -> tuple[Consequence, ...]:
        """Drops a view, a source, or a feature group and its rows. Fails while other definitions depend on it.

        Returns the consequences: the loss of rows, checkpoints, recent readers and named training sets. Raises
        `Unaccepted` unless `accept` has their kinds, or this is a `dry_run`. `if_unused` accepts "delete-rows". Only
        online reads count. See also `undo_drop`.

        For a grant, pass the feature group and the project `to` that holds it. That project's views of the feature
        group stay, and their reads fail until it is granted again. A warning names each.
        """
        return _catalog.drop(self._link, kind, name, to, if_unused=if_unused, dry_run=dry_run, accept=accept)

    def kept_drops(self, project: str) -> list[KeptDrop]:
        """The feature groups and views of a project whose drop can be undone, newest first."""
        return _catalog.kept_drops(self._link, project)

    def undo_drop(self, kind: Literal["group", "view"], name: str, *, to: Time = None, accept: Accept = ()) -> None:
        """Brings back a feature group with its rows, or a view with its named training sets, for a day after its drop.

        A feature group that has taken the name is dropped in exchange. If it has rows, accept "delete-rows". `to`
        selects an earlier drop of the name, by a time at which its definition existed.
        """
        options = [*to_option(to), *(f"--accept={one}" for one in kinds_of(accept))]
        self._run(["rollback", name, f"--dropped={kind}", "--yes", "--json", *options], {})
        self._link.note_write()

    def discard_drop(self, name: str) -> None:
        """Deletes the dropped feature groups and views of a name for good, which frees their memory."""
        self._run(["rollback", name, "--discard=dropped", "--yes", "--json"], {})

    def forget(
        self,
        entity: str,
        people: Any = None,
        /,
        *,
        include: str | Sequence[str] = (),
        exclude: str | Sequence[str] = (),
        exclude_history: str | Sequence[str] = (),
        history: _erasure.Paths = (),
        backups: _erasure.Paths = (),
        receipt: str | os.PathLike[str] | None = None,
        dry_run: bool = False,
        purge: bool = False,
        purge_timeout: float = 600,
        **keys: Any,
    ) -> Receipt:
        """Erases keys from every feature group whose key contains them, and from history. This cannot be undone.

        Pass the keys by name, as in `forget("customer", customer_id=[7, 8])`, or as `people`: the path of a CSV or
        Parquet file, or keys as for `View.get`. The options are those of `stoa forget`. Raises `IncompleteErasure` if
        something was out of reach; repeating the call is safe.

        Nodes purge the values from their files within a day by default. With `purge`, they do it now, and the call
        waits for up to `purge_timeout` seconds.
        """
        lists = {"include": include, "exclude": exclude, "history": history or self._idle_history()}
        lists |= {"backups": backups, "exclude_history": exclude_history}
        timeout = purge_timeout if purge else None
        return _erasure.forget(self._link, entity, _erasure.keys_of(people, keys), lists, receipt, dry_run, timeout)

    def erasure(self, id: str) -> ErasureStatus:
        """The state of the erasure with this `Receipt.id`."""
        if not isinstance(id, str):
            raise TypeError(f"the erasure ID is {id!r}; expected a string")
        return _erasure.statuses(self._link, id, False, None)[0]

    def erasures(self, *, pending: bool = False, before: str | None = None) -> list[ErasureStatus]:
        """Up to 100 erasures, newest first. For the next page, pass the last one's ID as `before`."""
        return _erasure.statuses(self._link, None, pending, before)

    def purge_erasures(
        self,
        id: str | None = None,
        *,
        timeout: float = 600,
        include: str | Sequence[str] = (),
        exclude_history: str | Sequence[str] = (),
        history: _erasure.Paths = (),
    ) -> list[ErasureStatus]:
        """Finishes one erasure, or all pending ones, now. It needs no keys.

        Raises `IncompleteErasure`, which names what is missing, after `timeout` seconds. The purge then continues.
        """
        lists = {"include": include, "exclude_history": exclude_history, "history": history}
        return _erasure.purge(self._link, id, lists, timeout)

    def lift_erasure(
        self,
        entity: str,
        people: Any = None,
        /,
        *,
        include: str | Sequence[str] = (),
        exclude: str | Sequence[str] = (),
        **keys: Any,
    ) -> int:
        """Lets feature groups without event time accept erased keys again. Returns the number of erasures lifted."""
        return _erasure.lift(self._link, entity, _erasure.keys_of(people, keys), include, exclude)

    def training_set(
        self, name: str, *, spark: Any = None, memory_limit: int | str | None = None, progress: Progress = True
    ) -> "TrainingSet | Any":
        """Reproduces a training set that `View.training_set` saved. Given a SparkSession, returns a DataFrame."""
        with importing:
            from .offline._training import build as training

        options = training.Options(memory_limit=memory_limit, progress=progress, spark=spark)
        return training.reproduce(self, name, options)

    def training_sets(self, view: str | FeatureView | None = None) -> "list[SavedTrainingSet]":
        """Lists the named training sets that this client is allowed to see, or those of one view."""
        with importing:
            from .offline._training import named

        return named.list_saved(self._link, view.full_name if isinstance(view, FeatureView) else view)

    def drop_training_set(self, name: str) -> None:
        """Removes a named training set with its recipe and labels. Files exported from it stay."""
        with importing:
            from .offline._training import named

        named.drop(self._link, name)

    def set_token(self, token: str) -> None:
        """Uses this OpenID Connect token for subsequent requests, including those of open views and feature groups."""
        self._link.set_token(token)

    def close(self) -> None:
        """Closes its buffered writers and loggers, and then the connections once in-flight calls finish."""
        try:
            close_buffers(self._link)
        finally:
            self._link.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        settings = self._link.settings
        who = "with API key" if settings.api_key else "with a token" if settings.token else f"as {settings.principal}"
        return f"<stoa.Client of {', '.join(self.seeds)} {who}{', closed' if self._link.is_closed else ''}>"

    def _idle_history(self) -> _erasure.Paths:
        """Destinations with history tables that this client knows of, and the cluster no longer does."""
        return ()

    def _run(self, arguments: list[str], names: Mapping[str, str]) -> str:
        self._link.process_state()
        result = _program.run(self._link.settings, arguments)
        if result.status:
            raise result.error(names)
        return result.output


def _open_group(name: str, connection: _native.Connection) -> _native.Group:
    return connection.for_project_or_mirror(name).group(name)
