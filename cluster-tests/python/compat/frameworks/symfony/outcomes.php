<?php
// Converts PHPUnit's JUnit report to the outcomes that compare.py reads: php outcomes.php REPORT

foreach (simplexml_load_file($argv[1])->xpath('//testcase') as $test) {
    $problem = $test->xpath('failure|error|warning')[0] ?? null;
    echo json_encode([
        'name' => "{$test['class']}::{$test['name']}",
        'outcome' => null !== $problem ? 'failed' : (isset($test->skipped) ? 'skipped' : 'passed'),
        'failure' => (string) $problem,
    ]), "\n";
}
