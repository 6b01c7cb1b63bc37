"""The checks that stop a closing or give a notice. Each is one function, and one line in ``check_list``."""
