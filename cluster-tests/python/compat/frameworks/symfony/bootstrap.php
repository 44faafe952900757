<?php
// Loads Debian's build of symfony/cache, and the test classes from its source package, which SYMFONY_SOURCE names.

require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Bridge/PhpUnit/autoload.php';
require 'Cache/IntegrationTests/autoload.php';

spl_autoload_register(function ($class) {
    if (str_starts_with($class, 'Symfony\\Component\\Cache\\Tests\\')) {
        require getenv('SYMFONY_SOURCE').'/src/'.strtr($class, '\\', '/').'.php';
    }
});
