"""The job that runs in Spark's driver pod. It reads one shuffle twice, and lets the test act in between."""

import operator
import time
from pathlib import Path

from pyspark import SparkConf, SparkContext

# Both executors must have registered before the first stage, so that each gets shuffle data.
configuration = SparkConf().set("spark.scheduler.minRegisteredResourcesRatio", "1")
configuration.set("spark.scheduler.maxRegisteredResourcesWaitingTime", "300s")
with SparkContext(appName="sum", conf=configuration) as context:
    sums = context.range(1_000_000, numSlices=8).keyBy(lambda number: number % 1000).reduceByKey(operator.add)
    print("first result:", context.version, sums.values().sum(), flush=True)
    while not Path("/tmp/continue").exists():
        time.sleep(1)
    print("second result:", context.version, sums.values().sum(), flush=True)
