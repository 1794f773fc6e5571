"""Every kind of thing against every operation. Start with test_combinations.py."""

import pytest

pytest.register_assert_rewrite(*(f"{__name__}.{name}" for name in ("operations", "survival", "things", "world")))
