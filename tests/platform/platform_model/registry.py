"""How actions are declared, drawn and written down."""

import itertools
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

from .model import Model


@dataclass(frozen=True)
class Action:
    run: Callable[..., None]
    domains: tuple[Sequence[object], ...]
    theme: str | None
    weight: float
    when: Callable[..., object]


ACTIONS: dict[str, Action] = {}


def action(
    *domains: Sequence[object],
    theme: str | None = None,
    weight: float = 1,
    when: Callable[..., object] = lambda *_: True,
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Registers `function(world, *arguments)`, with one argument from each domain.

    It is drawn in runs that have its theme, if `when(model, *arguments)` holds. It must use no other randomness.
    """

    def register(function: Callable[..., None]) -> Callable[..., None]:
        ACTIONS[function.__name__] = Action(function, domains, theme, weight, when)
        return function

    return register


class Step(NamedTuple):
    name: str
    arguments: tuple[object, ...]

    def __str__(self) -> str:
        return ":".join(map(str, (self.name, *self.arguments)))

    def is_possible(self, model: Model) -> bool:
        action = ACTIONS[self.name]
        return action.theme in (None, *model.themes) and bool(action.when(model, *self.arguments))


def steps(name: str) -> list[Step]:
    return [Step(name, arguments) for arguments in itertools.product(*ACTIONS[name].domains)]


def parse(text: str) -> list[Step]:
    known = {str(step): step for name in ACTIONS for step in steps(name)}
    return [known[word] for word in text.split()]


def draw(random: Random, model: Model, names: Iterable[str], focus: set[str]) -> Step:
    """Prefers arguments in `focus`, because most faults need several actions on the same object."""
    possible = {name: found for name in names if (found := [s for s in steps(name) if s.is_possible(model)])}
    (name,) = random.choices(list(possible), [ACTIONS[name].weight for name in possible])
    return random.choices(possible[name], [12 if focus & set(s.arguments) else 1 for s in possible[name]])[0]
