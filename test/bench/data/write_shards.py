"""Writes 1,000 samples of 100 kB as shard.tar and shard.parquet: write_shards.py FOLDER"""
import io
import os
import sys
import tarfile

import pyarrow as pa
import pyarrow.parquet as pq

samples = [os.urandom(100_000) for _ in range(1000)]
pq.write_table(pa.table({"jpg": samples}), f"{sys.argv[1]}/shard.parquet", row_group_size=100, compression="zstd")
with tarfile.open(f"{sys.argv[1]}/shard.tar", "w") as tar:
    for key, contents in enumerate(samples):
        info = tarfile.TarInfo(f"{key}.jpg")
        info.size = len(contents)
        tar.addfile(info, io.BytesIO(contents))
