"""Samples and helpers that several test files share."""

from pathlib import Path

from ledgerd.cdr.platforms.cucm.adapter import make_cucm_cdr, make_cucm_cmr
from tests.ledgerd.cdr.documents import split_documents

FIXTURES = Path(__file__).parents[3] / "fixtures" / "cucm"
CDR_FILE = (FIXTURES / "cdr_StandAloneCluster_01_202611211506_17").read_bytes()
CDR, CMR = make_cucm_cdr({}), make_cucm_cmr({})
CDR_ROWS = split_documents(CDR, CDR_FILE)[0]
