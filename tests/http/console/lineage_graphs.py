"""Random lineage graphs, and the geometry of their pictures as the browser has drawn them."""

import random
from itertools import product
from typing import Any

from playwright.sync_api import Locator

# Each kind of box, with the kinds that can link to it.
ORIGINS = {
    "topic": [],
    "source": ["topic"],
    "table": [],
    "group": ["source", "table"],
    "feature": ["group", "feature"],
    "input": [],
    "expression": ["group", "feature", "input"],
    "history": ["group"],
    "view": ["group", "feature", "expression"],
    "model": ["view"],
    "training set": ["view"],
}
MEASURE = """svg => {
  const boxes = [...svg.querySelectorAll("rect")].map(rect => {
    const {x, y, width, height} = rect.getBBox();
    return {name: rect.parentNode.querySelector("title").textContent, x, y, right: x + width, bottom: y + height};
  });
  const near = ({x, y}, by) => boxes.filter(b => x > b.x - by && x < b.right + by && y > b.y - by && y < b.bottom + by);
  const isClipped = ({x, y}) => x < 0 || y < 0 || x > svg.width.baseVal.value + 1 || y > svg.height.baseVal.value + 1;
  const faults = new Set();
  for (const box of boxes)
    for (const corner of [box, {x: box.right, y: box.bottom}])
      if (near(corner, 2).length > 1 || isClipped(corner)) faults.add(`${box.name} is covered or clipped`);
  const edges = [...svg.querySelectorAll("path")].map(path => {
    const length = path.getTotalLength();
    const ends = [0, length].map(at => near(path.getPointAtLength(at), 9)[0]?.name);
    for (let at = 0; at < length; at += 6) {
      const point = path.getPointAtLength(at);
      const touched = [...near(point, 3).filter(({name}) => !ends.includes(name)), ...near(point, -1)];
      for (const {name} of touched) faults.add(`${ends} passes behind ${name}`);
      if (isClipped(point)) faults.add(`${ends} is clipped`);
    }
    return ends;
  });
  return {faults: [...faults], edges};
}"""


def random_lineage(seed: int, per_kind_max: int) -> dict[str, Any]:
    rng = random.Random(seed)
    boxes = {
        kind: [f"{kind} p/{n:02}{'x' * rng.randrange(20)}" for n in range(rng.randint(1, per_kind_max))]
        for kind in ORIGINS
    }
    links = [
        {"from": start, "to": end}
        for kind, origins in ORIGINS.items()
        for origin in origins
        for start, end in product(boxes[origin], boxes[kind])
        if (origin != kind or start < end) and rng.random() < 1.5 / per_kind_max
    ]
    rng.shuffle(links)
    return {"name": boxes["view"][-1], "above": links, "below": []}


def clear_edges(picture: Locator) -> set[tuple[str, str]]:
    """The titles of the boxes that each edge connects. Fails if anything overlaps or is clipped."""
    measured = picture.locator("svg").evaluate(MEASURE)
    assert not measured["faults"], measured["faults"]
    return {(start, end) for start, end in measured["edges"]}
