"""Prints the export of a view with every built-in transformation, rows, and what the `hopsworks` package makes of them."""

import json
import logging
import sys

from hopsworks_user import Server, group, loopback_alone, view

NUMERIC = [
    *("min_max_scaler", "standard_scaler", "robust_scaler", "log_transform", "winsorize"),
    *("equal_width_binner", "equal_frequency_binner", "quantile_binner", "quantile_transformer", "rank_normalizer"),
    *("impute_mean", "impute_median", "impute_constant"),
]
TEXT = ["label_encoder", "one_hot_encoder", "top_k_categorical_binner", "impute_mode", "impute_category"]
APPLIED = {"price": NUMERIC, "flat": NUMERIC, "brand": TEXT, "size": ["label_encoder", "one_hot_encoder"]}
TYPES = {"id": "bigint", "price": "double", "flat": "double", "brand": "string", "size": "bigint", "kept": "double"}


def statistics_of(column):
    import numpy as np

    found = {"featureName": column.name, "count": len(column)}
    histogram = [{"value": value, "count": count} for value, count in column.value_counts(sort=False).items()]
    found["extendedStatistics"] = json.dumps({"unique_values": column.unique().tolist(), "histogram": histogram})
    if column.dtype.kind == "f":
        percentiles = np.percentile(column, range(1, 101), method="lower").tolist()
        found |= {"min": column.min(), "max": column.max(), "mean": column.mean(), "stdDev": column.std()}
        found |= {"percentiles": percentiles}
    return found


def main():
    sys.addaudithook(loopback_alone)
    logging.disable()
    import numpy as np
    import pandas as pd
    from hopsworks_common import client, connection
    from hsfs import builtin_transformations
    from hsfs.feature_view import FeatureView
    from hsfs.statistics import Statistics
    from hsfs.transformation_function import TransformationFunction, TransformationType

    client._client, connection._hsfs_engine_type = Server(), "python"
    random = np.random.default_rng(1)
    # Prices repeat, so that rows equal the edges of bins, and they have 17 digits.
    prices = random.choice(random.normal(1, 3, 40), 200)
    brands = random.choice(["it's", "É", "b", "B", *map(str, range(10))], 200)
    trained = pd.DataFrame({"price": prices, "flat": 2.5, "brand": brands, "size": random.choice([10, 9, -1], 200)})
    others = pd.DataFrame({"price": [-99, 99, None], "flat": [0, 9, None], "brand": ["new", "", None], "size": 7})
    rows = pd.concat([trained, others], ignore_index=True).assign(kept=1.0)

    described = [statistics_of(trained[name]) for name in trained]
    statistics = Statistics.from_response_json({"computationTime": 1, "featureDescriptiveStatistics": described})
    goods = FeatureView.from_response_json(
        view("goods", (group(81, "goods", ["id"], TYPES), "", " ".join(TYPES), True))
    )
    functions, expected = [], {}
    for feature, names in APPLIED.items():
        for name in names:
            udf = getattr(builtin_transformations, name)(feature)
            function = TransformationFunction(67, udf, transformation_type=TransformationType.MODEL_DEPENDENT)
            if udf.statistics_required:
                function.transformation_statistics = statistics.feature_descriptive_statistics
            result = function.executor(statistics=statistics.feature_descriptive_statistics).execute(rows[feature])
            expected[f"{name}_{feature}_"] = result.astype(object).where(result.notna(), None).to_numpy().tolist()
            functions.append(function)
    goods.transformation_functions = functions
    export = {**json.loads(goods.json()), "servingKeys": [key.to_dict() for key in goods.serving_keys]}
    export["transformationStatistics"] = statistics.json()
    records = rows.astype(object).where(rows.notna(), None).reset_index(names="id").to_dict("records")
    print(json.dumps({"export": export, "rows": records, "expected": expected}))


if __name__ == "__main__":
    main()
