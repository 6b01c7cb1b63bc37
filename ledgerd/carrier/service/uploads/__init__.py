"""Large files that users upload, and the long jobs that read them."""
