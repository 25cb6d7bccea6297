"""Ranks products for a household, with the view and the model of ranking.ipynb.

Run `uvicorn service:app` in the notebook's directory, while the notebook or `stoa dev` is running there. To use another
cluster, set STOA_SEEDS and STOA_CERTS.
"""

import asyncio

import joblib
import numpy as np
from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, Field

import stoa

app = FastAPI(title="Ranking")
model = joblib.load("ranker.joblib")
# The view is opened once. Workers that gunicorn forks from this process reconnect automatically.
view = stoa.connect().view("grocer/rank_products@1")


class Question(BaseModel):
    household_id: int | None
    """Null for a guest."""
    product_ids: list[int] = Field(min_length=1, max_length=1000)


class Ranked(BaseModel):
    product_id: int
    score: float


@app.post("/rank")
async def rank(question: Question) -> list[Ranked]:
    try:
        answer = await view.get_async({"household_id": question.household_id, "product_id": question.product_ids})
    except stoa.InvalidInput as error:
        raise HTTPException(422, str(error)) from error
    except stoa.Unavailable as error:
        raise HTTPException(503, str(error), {"Retry-After": "1"}) from error
    scores = (await asyncio.to_thread(model.predict_proba, answer.to_numpy()))[:, 1]
    return [Ranked(product_id=question.product_ids[at], score=scores[at]) for at in np.argsort(-scores, kind="stable")]
