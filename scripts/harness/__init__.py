"""What demonstrations, benchmarks and tests share: synthetic records, and starting and watching processes."""
