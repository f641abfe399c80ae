"""Runs a data tool on the database at an SQLAlchemy URL, and prints the data that it reads back as JSON.

python data_tools.py NAME URL
"""

import json
import os
import sys
from pathlib import Path

ROWS = 1_000_000


def mlflow(url: str) -> dict[str, object]:
    os.environ.update(MLFLOW_DISABLE_TELEMETRY="true", DO_NOT_TRACK="true")
    from mlflow import MlflowClient
    from mlflow.entities import Metric, Param, ViewType
    from mlflow.exceptions import MlflowException

    client = MlflowClient(url)  # runs MLflow's migrations
    experiment = client.create_experiment("Tuning", artifact_location=Path("artifacts").resolve().as_uri())
    for number in range(6):
        run = client.create_run(experiment, start_time=number, run_name=f"run {number}").info.run_id
        metrics = [Metric("loss", number + 1 / (step + 1), step, step) for step in range(300)]
        client.log_batch(run, metrics, [Param("optimiser", "Adam" if number % 2 else "adagrad")])
        client.set_terminated(run)
    client.delete_run(run)
    try:
        client.create_experiment("Tuning")
        duplicate = "accepted"
    except MlflowException as error:
        duplicate = error.error_code

    def search(condition: str, view: int = ViewType.ACTIVE_ONLY) -> list[str]:
        runs = client.search_runs([experiment], condition, view, order_by=["metrics.loss DESC"])
        return [run.info.run_name for run in runs]

    return {
        "duplicate": duplicate,
        "below 2": search("metrics.loss < 2"),
        # MLflow makes LIKE case-sensitive with a pragma.
        "like": search("params.optimiser LIKE 'ada%'"),
        "ilike": search("params.optimiser ILIKE 'ada%'"),
        "deleted": search("", ViewType.DELETED_ONLY),
        "history": sorted((metric.step, metric.value) for metric in client.get_metric_history(run, "loss")),
    }


def pandas(url: str) -> dict[str, object]:
    import pandas as pd
    from sqlalchemy import create_engine

    numbers = pd.Series(range(ROWS))
    written = pd.DataFrame(
        {"id": numbers, "share": (numbers / 7).where(numbers % 10 > 0), "name": "é" + numbers.map(str)}
    )
    engine = create_engine(url)
    inserted = written.to_sql("readings", engine, index=False)
    read = pd.read_sql("SELECT * FROM readings ORDER BY rowid", engine)
    pd.testing.assert_frame_equal(read, written, check_exact=True)
    engine.dispose()
    return {"inserted": inserted, "read": len(read)}


if __name__ == "__main__":
    tools = {tool.__name__: tool for tool in (mlflow, pandas)}
    print(json.dumps(tools[sys.argv[1]](sys.argv[2])))
