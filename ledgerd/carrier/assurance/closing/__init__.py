"""The routes that close periods, keep the details of companies, and send statements by e-mail."""
