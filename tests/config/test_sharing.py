"""A node's own configuration, its cluster's values and the recommended defaults."""

from redraft.config import sharing
from redraft.config.options import OPTIONS
from redraft.config.scalar_types import Secret
from redraft.config.settings import Settings


def test_every_shared_option_exists_and_survives_its_encoding():
    values = {each: each.default_value for each in OPTIONS if each.name in sharing.SHARED}
    assert len(values) == len(sharing.SHARED)
    assert not any(isinstance(each.kind, Secret) for each in values)
    assert sharing.defaults_for({}, sharing.encode(values), is_gateway=False) == values


def test_own_values_precede_the_clusters_which_precede_the_recommended_ones():
    settings = Settings(advertise_cluster="yes")
    settings.inherit({"recommended": "yes", "advertise-cluster": "no", "auto-spread": "5", "from-the-future": "1"})
    assert (settings.advertise_cluster, settings.auto_spread, settings.on_unknown_outcome) == (True, 5, "close")
    settings.follow({})
    assert (settings.auto_spread, settings.on_unknown_outcome) == (0, "error")
    assert settings.enable_debug_command == "no"


def test_redirects_keep_the_cluster_advertised():
    assert Settings.from_command_line(["--recommended", "--redirect", "moved"]).advertise_cluster
    settings = Settings(advertise_cluster="no")
    settings.inherit({"redirect": "moved"})
    assert settings.redirect == "proxy"


def test_config_set_lasts_until_the_clusters_value_changes():
    settings = Settings()
    settings.inherit({"once-limit": "5"})
    settings.set_many([(b"once-limit", b"6")])
    settings.follow({"once-limit": "5", "once-window": "9"})
    assert settings.once_limit == 6
    settings.follow({"once-limit": "7"})
    assert settings.once_limit == 7


def test_renamed_commands_are_inherited_at_the_start_and_not_reported():
    first = Settings.from_command_line(["--rename-command", "keys", "", "--rename-command", "flushall", "hidden"])
    running, starting = Settings(), Settings()
    assert running.follow(first.declared) == ["rename-command changes at the next start"]
    starting.inherit(first.declared)
    assert (running.rename_command, starting.rename_command) == ((), first.rename_command)
    assert "hidden" not in str(first.shared_values())


def test_a_rewrite_does_not_make_inherited_values_the_nodes_own(tmp_path):
    (path := tmp_path / "redraft.conf").write_text("port 1\n")
    settings = Settings.from_command_line([str(path), "--recommended"])
    settings.inherit({"databases": "32", "once-limit": "5"})
    settings.set_many([(b"advertise-cluster", b"yes")])
    settings.rewrite()
    assert settings.reread().declared == settings.declared == {"recommended": "yes", "advertise-cluster": "yes"}
